package config

import "github.com/muster-edge/muster/config/tree"

// Errors and warnings about a configuration, each with its position in the file.
type (
	Origin       = tree.Origin
	Warning      = tree.Warning
	InvalidError = tree.InvalidError
)
