// A module of its own, so that the driver isn't part of the published one.
module github.com/clusterkit/clusterkit/clients/go/conformance

go 1.27

require github.com/clusterkit/clusterkit/clients/go v0.1.0

replace github.com/clusterkit/clusterkit/clients/go => ../
