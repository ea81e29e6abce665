module onceward/echo5

go 1.26.0

require (
	github.com/labstack/echo/v5 v5.5.0
	onceward v0.0.0
)

replace onceward => ../
