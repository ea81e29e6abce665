// Package routers puts a handler and its middleware into Gin or Echo.
package routers

import (
	"io"
	"net/http"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v4"
	"github.com/labstack/echo/v4/middleware"

	oncewardecho "onceward/echo4"
	oncewardgin "onceward/gin"
)

// These routers don't use the client's adapters.
const (
	GinWithOwnWriter   = "gin-with-own-writer"
	EchoWithOwnWriter  = "echo-with-own-writer"
	EchoWithOwnAdapter = "echo-with-own-adapter"
)

// Middleware is what RateLimit and Idempotency return.
type Middleware = func(http.Handler) http.Handler

func init() {
	gin.SetMode(gin.ReleaseMode)
}

// New returns the router of this name, or plain net/http for any other name. The first layer is the outermost.
func New(name string, handler http.Handler, layers ...Middleware) http.Handler {
	switch name {
	case "gin":
		return inGin(handler, layers, oncewardgin.Wrap)
	case GinWithOwnWriter:
		return inGin(handler, layers, KeepingGinsWriter)
	case "echo":
		return inEcho(handler, layers, oncewardecho.Wrap)
	case EchoWithOwnAdapter:
		return inEcho(handler, layers, echo.WrapMiddleware)
	case EchoWithOwnWriter:
		return inEcho(handler, layers, keepingEchosWriter)
	}
	for index := len(layers) - 1; index >= 0; index-- {
		handler = layers[index](handler)
	}
	return handler
}

// KeepingGinsWriter is the adapter that people usually write. Its handlers bypass the middleware's writer.
func KeepingGinsWriter(layer Middleware) gin.HandlerFunc {
	return func(c *gin.Context) {
		layer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			c.Request = r
			c.Next()
		})).ServeHTTP(c.Writer, c.Request)
		c.Abort()
	}
}

func keepingEchosWriter(layer Middleware) echo.MiddlewareFunc {
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c echo.Context) (err error) {
			layer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				c.SetRequest(r)
				err = next(c)
			})).ServeHTTP(c.Response(), c.Request())
			return err
		}
	}
}

func inGin(handler http.Handler, layers []Middleware, adapt func(Middleware) gin.HandlerFunc) http.Handler {
	engine := gin.New()
	engine.Use(gin.RecoveryWithWriter(io.Discard))
	for _, layer := range layers {
		engine.Use(adapt(layer))
	}
	engine.Any("/*path", gin.WrapH(handler))
	return engine
}

func inEcho(handler http.Handler, layers []Middleware, adapt func(Middleware) echo.MiddlewareFunc) http.Handler {
	app := echo.New()
	app.Use(middleware.Recover())
	for _, layer := range layers {
		app.Use(adapt(layer))
	}
	app.Any("/*", echo.WrapHandler(handler))
	return app
}
