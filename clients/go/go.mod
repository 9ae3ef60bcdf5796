module github.com/clusterkit/clusterkit/clients/go

go 1.27
