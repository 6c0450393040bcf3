package config

import "github.com/muster-edge/muster/internal/config/tree"

// Mistakes and warnings about a configuration, each with its place in the file.
type (
	Origin       = tree.Origin
	Problem      = tree.Problem
	Warning      = tree.Warning
	InvalidError = tree.InvalidError
)
