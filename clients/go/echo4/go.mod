module onceward/echo4

go 1.25.0

require (
	github.com/labstack/echo/v4 v4.15.4
	onceward v0.0.0
)

replace onceward => ../
