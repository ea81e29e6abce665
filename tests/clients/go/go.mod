// Run these tests with scripts/with-go, whose workspace has the client's modules and all libraries.
module onceward-tests

go 1.25.0

// The adapters' modules require the other libraries.
require (
	github.com/jmoiron/sqlx v1.4.0
	github.com/lib/pq v1.12.3
	gorm.io/driver/postgres v1.6.3
	gorm.io/gorm v1.31.2
)
