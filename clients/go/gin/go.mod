module onceward/gin

go 1.25.0

require (
	github.com/gin-gonic/gin v1.12.0
	onceward v0.0.0
)

replace onceward => ../
