package cmdutil

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade/image"
)

// AddSourceFlags adds the flags for opening an image, and returns a function that reads them.
func AddSourceFlags(c *cobra.Command) func() (image.Options, error) {
	o := image.Options{Registries: image.RegistriesFile}
	var key string
	f := c.Flags()
	f.BoolVar(&o.Insecure, "insecure", false, "allow registries with plain HTTP or an untrusted certificate")
	f.StringArrayVar(&o.Mirrors, "mirror", nil, "registry mirror to try first, as `HOST[:PORT][/PREFIX]`; may be repeated")
	f.TextVar(&o.Rate, "limit-rate", o.Rate, "maximum download `RATE` in bytes per second, such as 500k or 5M")
	f.StringVar(&key, "key", "", "require a valid signature from the cosign public key or keyless policy in `FILE`")
	f.StringVar(&o.Cache, "cache", "", "`DIR` for caching layers and resuming interrupted downloads")
	return func() (image.Options, error) {
		if platform := f.Lookup("platform"); platform != nil {
			o.Platform = platform.Value.String()
		}
		if !f.Changed("key") { // an empty value, as from an unset variable, must not disable verification
			return o, nil
		}
		var err error
		if o.Key, err = staging.ReadKey(key); err != nil {
			return o, UsageError(fmt.Errorf("--key: %w", err))
		}
		return o, nil
	}
}

// AddPlatformFlag adds --platform, for commands that handle images for other machines.
func AddPlatformFlag(c *cobra.Command) {
	c.Flags().String("platform", image.DefaultPlatform(), "target platform of the image")
	CompleteChoices(c, "platform", "linux/amd64", "linux/arm64")
}

// Schemes are the completions for the scheme of an image reference.
var Schemes = []string{
	"oci:\tan image in a registry", "ocifile:\tan OCI layout or archive", "dir:\ta rootfs directory",
	"file:\ta rootfs tarball",
}

// CompleteReference completes an image reference: first the scheme, then the path.
func CompleteReference(_ *cobra.Command, args []string, text string) ([]string, cobra.ShellCompDirective) {
	directive := cobra.ShellCompDirectiveNoSpace | cobra.ShellCompDirectiveNoFileComp
	scheme, path, ok := strings.Cut(text, ":")
	if !ok {
		return slices.DeleteFunc(slices.Clone(Schemes), func(s string) bool { return !strings.HasPrefix(s, text) }), directive
	}
	if scheme == "oci" {
		return nil, directive
	}
	matches, err := filepath.Glob(path + "*")
	if err != nil {
		return nil, directive // a path with unbalanced brackets
	}
	var found []string
	for _, m := range matches {
		info, err := os.Stat(m)
		switch {
		case err != nil:
		case info.IsDir():
			found = append(found, scheme+":"+m+"/")
		case scheme != "dir":
			found = append(found, scheme+":"+m)
		}
	}
	return found, directive
}

// CompleteOneReference is CompleteReference for a command with one argument.
func CompleteOneReference(c *cobra.Command, args []string, text string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return CompleteReference(c, args, text)
}

// CompleteDirs completes directory names.
func CompleteDirs(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveFilterDirs
}

// StartImageMeter starts a meter for opening the image at reference, and makes o report to it.
func StartImageMeter(c *cobra.Command, reference string, o *image.Options) *Meter {
	meter := StartMeter(c.Context(), c.ErrOrStderr())
	o.Progress = meter.ShowProgress
	meter.Report("open "+reference, 0, 0)
	return meter
}
