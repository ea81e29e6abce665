module onceward

go 1.22
