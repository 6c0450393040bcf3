package bundle

import "github.com/muster-edge/muster/upgrade/image"

// The functions in this file apply a [Builder]'s rules to one input, before anything is written.

// MaxCharts is the number of charts that a bundle may have.
const MaxCharts = maxCharts

// ValidateVersion returns [ErrInvalid] unless version is a valid [Application.Version].
func ValidateVersion(version string) error {
	return (&Application{Version: version, Platforms: []string{image.DefaultPlatform()}}).validateHeader()
}

// ValidatePlatform returns [ErrInvalid] unless platform may be one of [Application.Platforms].
func ValidatePlatform(platform string) error {
	return (&Application{Version: "v1", Platforms: []string{platform}}).validateHeader()
}

// ValidateChart returns [ErrInvalid] unless c is valid, apart from its archive.
func ValidateChart(c Chart) error {
	c.Archive.MediaType = ChartType
	return c.validate()
}

// ValidateUninstall returns [ErrInvalid] unless a bundle with these charts may list release in [Application.Uninstall].
func ValidateUninstall(release string, charts []Chart) error {
	return (&Application{Charts: charts, Uninstall: []string{release}}).validateUninstall()
}
