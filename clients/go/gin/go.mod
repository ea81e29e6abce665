module onceward/gin

go 1.26.0

require (
	github.com/gin-gonic/gin v1.13.0
	onceward v0.0.0
)

replace onceward => ../
