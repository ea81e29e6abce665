module onceward-bench

go 1.22

require onceward v0.0.0

replace onceward => ../../../../clients/go
