//go:build race

package systemtest

const hasRaceDetector = true
