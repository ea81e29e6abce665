// Run these tests with scripts/with-go, whose workspace has the client's modules and all libraries.
module onceward-tests

go 1.25.0
