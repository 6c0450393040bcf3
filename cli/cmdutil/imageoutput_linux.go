package cmdutil

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/upgrade/image"
)

// ImageOutput is the value of --out for commands that write an image: an OCI layout, an OCI archive, or one of each.
type ImageOutput struct{ layout, archive string }

// AddTo adds --out to c.
func (o *ImageOutput) AddTo(c *cobra.Command) {
	c.Flags().Var(o, "out", "OCI archive (*.tar) or OCI layout directory to write; repeat the flag to write both")
}

// Set implements [pflag.Value].
func (o *ImageOutput) Set(path string) error {
	target := &o.layout
	switch _, missing := os.Stat(path); {
	case strings.HasSuffix(path, ".tar"):
		target = &o.archive
	case missing == nil:
	case strings.Contains(filepath.Base(path), ".tar.") || strings.HasSuffix(path, ".tgz"):
		return errors.New("an archive's name must end in .tar; its layers are compressed already")
	case strings.Contains(filepath.Base(path), ":"):
		return errors.New("it must be a path, not a reference; write a directory and push that with `crane push`")
	}
	if *target != "" {
		return errors.New("specify at most one directory and one .tar file")
	}
	*target = path
	return nil
}

// String implements [pflag.Value].
func (o *ImageOutput) String() string { return strings.Trim(o.layout+","+o.archive, ",") }

// Type implements [pflag.Value].
func (*ImageOutput) Type() string { return "path" }

// IsEmpty reports whether --out was omitted.
func (o *ImageOutput) IsEmpty() bool { return *o == ImageOutput{} }

// Write calls do with the paths to write. An archive is built from a layout, which is temporary unless it was
// requested.
func (o *ImageOutput) Write(do func(layout, archive string) (digest string, err error)) (string, error) {
	if err := os.MkdirAll(filepath.Dir(o.archive), 0o755); err != nil { // the archive is written last
		return "", err
	}
	if o.layout != "" {
		return do(o.layout, o.archive)
	}
	layout, err := os.MkdirTemp(image.TempDir(), "muster-layout-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(layout)
	return do(layout, o.archive)
}
