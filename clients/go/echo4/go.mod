module onceward/echo4

go 1.26.0

require (
	github.com/labstack/echo/v4 v4.16.6
	onceward v0.0.0
)

replace onceward => ../
