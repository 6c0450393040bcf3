package config

import "github.com/muster-edge/muster/internal/config/tree"

// Mistakes and warnings about a configuration, each with its place in the file.
type (
	Origin       = tree.Origin
	Warning      = tree.Warning
	InvalidError = tree.InvalidError
)
