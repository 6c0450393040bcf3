// Package demo tests the scripts behind `make demo`: how they choose a K3s, and how they install packages.
package demo
