module onceward-tests

go 1.22

require (
	github.com/lib/pq v1.10.7
	onceward v0.0.0
)

replace onceward => ../../../clients/go

// Debian's package golang-github-lib-pq-dev has the driver.
replace github.com/lib/pq => /usr/share/gocode/src/github.com/lib/pq
