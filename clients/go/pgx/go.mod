module onceward/pgx

go 1.26.0

require (
	github.com/jackc/pgx/v5 v5.14.1
	github.com/jackc/puddle/v2 v2.2.4
	onceward v0.0.0
)

replace onceward => ../
