// Package image implements `muster image`, which builds, inspects and tests OS images. It needs Linux.
package image

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/bundle"
	bundlecmd "github.com/muster-edge/muster/cli/bundle"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/node/staging"
	"github.com/muster-edge/muster/upgrade/contract"
	"github.com/muster-edge/muster/upgrade/image"
)

// NewCommand returns `muster image`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use: "image", Short: "Build and check OS images",
		Long: "An OS image is a container image with a complete root file system, a kernel and an initrd.\n\n" +
			cmdutil.ReferenceForms,
	}
	parent.AddCommand(newCheckCommand(), newTryCommand(), newPackCommand(), newConvertCommand(),
		newInspectCommand(), newInitrdCommand())
	return parent
}

// minUnchunkedBytes is the smallest needless download that is worth a note.
const minUnchunkedBytes = 1 << 20

func newCheckCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "check IMAGE", Args: cobra.ExactArgs(1),
		Short: "Check that an image meets the requirements for booting",
		Long: `Check that an image has everything Muster needs to boot it: kernel, initrd, modules,
init, agent, os-release and boot loader. It must not contain an identity, such as SSH host
keys. Each problem is printed on one line, and the exit code is 1.

Notes do not fail the check. They name shared passwords, layers without delta updates,
and the files that a persistent path would hide. --config adds the paths of
install.bind_mounts and of layout files.

The check only reads files; to boot the image, use ` + "`muster image try`" + `. Images other
than dir: are unpacked in TMPDIR, which requires root.`,
		Example: `  muster image check dir:build/root --config site.yaml
  muster image check registry.example/os:v8 --key cosign.pub`,
	}
	configFile := c.Flags().String("config", "", "cloud-config with further persistent paths, or - for standard input")
	withImage(c, func(img openedImage) error {
		var cfg *config.Config
		if *configFile != "" {
			name, data, err := cmdutil.ReadConfig(c, *configFile)
			if err != nil {
				return err
			}
			if cfg, err = cmdutil.ParseConfig(c, name, data); err != nil {
				return err
			}
		}
		root, isDir := strings.CutPrefix(img.ref, "dir:")
		if !isDir {
			tmp, err := os.MkdirTemp(image.TempDir(), "muster-check-")
			if err != nil {
				return err
			}
			defer os.RemoveAll(tmp)
			root = filepath.Join(tmp, "root")
			if err = img.Pull(c.Context()); err == nil {
				err = image.CheckSpace(tmp, img.Bytes(), "set TMPDIR to another directory")
			}
			if err == nil { // as in a slot, whatever the umask
				err = errors.Join(os.Mkdir(root, 0o755), os.Chmod(root, 0o755))
			}
			if err == nil {
				err = img.Unpack(c.Context(), root, img.progress.ShowProgress)
			}
			if err != nil {
				return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing was written"))
			}
		}
		notes := contract.Notes(root, staging.Layout(cfg))
		if size := img.UnchunkedBytes(); size >= minUnchunkedBytes {
			notes = append(notes, contract.Note{Path: img.ref, Reason: fmt.Sprintf("has %s of layers that nodes download "+
				"whole for every release; run `muster image convert %s --out converted`, and publish the result",
				progress.FormatBytes(size), img.ref)})
		}
		missing := contract.Check(root, img.options.Platform)
		img.progress.Close()
		return reportCheck(c, img, missing, notes)
	})
	return c
}

// openedImage is the image that a command operates on.
type openedImage struct {
	*image.Image
	ref      string
	options  image.Options
	progress *cmdutil.Meter
	output   cmdutil.Format
}

// withImage makes c open the image named by its argument and pass it to do.
func withImage(c *cobra.Command, do func(openedImage) error) {
	withReference(c, func(img openedImage) error { return img.open(c, do) })
}

// withReference is like withImage, but leaves it to do to open the image.
func withReference(c *cobra.Command, do func(openedImage) error) {
	output := cmdutil.AddOutputFlag(c)
	options := cmdutil.AddSourceFlags(c)
	cmdutil.AddPlatformFlag(c)
	c.ValidArgsFunction = cmdutil.CompleteOneReference
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		img := openedImage{ref: args[0], output: *output}
		if img.options, err = options(); err != nil {
			return err
		}
		if _, err := image.Parse(img.ref); err != nil {
			return cmdutil.UsageError(err)
		}
		img.progress = cmdutil.StartImageMeter(c, img.ref, &img.options)
		defer img.progress.Close()
		return do(img)
	}
}

// open opens the image and passes it to do.
func (img openedImage) open(c *cobra.Command, do func(openedImage) error) (err error) {
	if img.Image, err = staging.Open(c.Context(), img.ref, img.options); err != nil {
		return openError(err)
	}
	defer func() { err = errors.Join(err, img.Close()) }()
	return do(img)
}

func openError(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return cmdutil.UsageError(err)
	}
	return cmdutil.OSError(cmdutil.WrapInterrupted(err, "nothing was written"))
}

// finding is an entry in the JSON output of `muster image check`.
type finding struct {
	contract.Violation
	Note bool `json:"note,omitempty"` // does not prevent the image from booting
}

// reportCheck prints the violations and notes. Any violation results in exit code 1.
func reportCheck(c *cobra.Command, img openedImage, missing []contract.Violation, notes []contract.Note) error {
	if img.output.IsStructured() {
		all := []finding{}
		for _, m := range missing {
			all = append(all, finding{Violation: m})
		}
		for _, n := range notes {
			all = append(all, finding{n, true})
		}
		if err := img.output.Encode(c.OutOrStdout(), all); err != nil {
			return err
		}
	} else {
		for _, m := range missing {
			fmt.Fprintln(c.OutOrStdout(), m)
		}
		for _, n := range notes {
			fmt.Fprintln(c.OutOrStdout(), "note:", n)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("nodes would refuse %s; problems found: %d", img.ref, len(missing))
	}
	if !img.output.IsStructured() {
		fmt.Fprintf(c.OutOrStdout(), "%s: passed\n", img.ref)
	}
	return nil
}

func newPackCommand() *cobra.Command {
	var o image.PackOptions
	var out cmdutil.ImageOutput
	c := &cobra.Command{
		Use: "pack --root DIR --out PATH", Args: cobra.NoArgs,
		Short: "Build an OS image from a root file system",
		Long: `Build an OCI image from a root file system, and print its digest. Use the result as
ocifile:PATH, or push it with crane, skopeo or oras.

The layer is in zstd:chunked format, so nodes download only what changed. The build is
reproducible: timestamps are clamped to SOURCE_DATE_EPOCH (default 0). In an existing
layout, only the image for the same platform is replaced.`,
		Example: `  muster image pack --root build/root --version v8 --out muster-os.tar
  muster image pack --root build/root --version v8 --out build/image`,
		RunE: func(c *cobra.Command, _ []string) error {
			if o.Root == "" || out.IsEmpty() {
				return cmdutil.MissingError(c, "--root and --out")
			}
			o.Platform = c.Flag("platform").Value.String()
			progress := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
			progress.Report("pack "+o.Root, 0, 0)
			digest, err := out.Write(func(layout, archive string) (string, error) {
				o.Out, o.Tar = layout, archive
				return image.Pack(c.Context(), o)
			})
			progress.Close()
			if err != nil {
				return cmdutil.OSError(cmdutil.WrapInterrupted(err, "the image was not written"))
			}
			return cmdutil.Println(c, digest)
		},
	}
	f := c.Flags()
	f.StringVar(&o.Root, "root", "", "directory with the root file system")
	cmdutil.Complete(c, "root", cmdutil.CompleteDirs)
	out.AddTo(c)
	f.StringVar(&o.Version, "version", "", "version to display (default: IMAGE_VERSION in os-release)")
	cmdutil.AddPlatformFlag(c)
	f.StringToStringVar(&o.Labels, "label", nil, "image label as KEY=VALUE (repeatable)")
	return c
}

func newConvertCommand() *cobra.Command {
	var out cmdutil.ImageOutput
	c := &cobra.Command{
		Use: "convert IMAGE --out PATH", Args: cobra.ExactArgs(1),
		Short: "Convert an image to zstd:chunked for delta updates",
		Long: `Convert the layers of an image to zstd:chunked, so that nodes download only what
changed, and print the new digest. If the digest changes, sign the image again.

` + "`podman push --force-compression --compression-format zstd:chunked`" + ` has the same effect.
Docker before version 23 cannot load such images.`,
		Example: `  docker save os:v8 -o os.tar
  muster image convert ocifile:os.tar --out build/image
  skopeo copy oci:build/image docker://registry.example/os:v8`,
	}
	out.AddTo(c)
	withImage(c, func(img openedImage) error {
		if out.IsEmpty() {
			return cmdutil.UsageError(errors.New("--out is required; see `muster image convert --help`"))
		}
		digest, err := out.Write(func(layout, archive string) (string, error) {
			return img.Convert(c.Context(), layout, archive)
		})
		img.progress.Close()
		if err != nil {
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "the image was not written"))
		}
		if img.output.IsStructured() {
			return img.output.Encode(c.OutOrStdout(), map[string]string{"digest": digest})
		}
		return cmdutil.Println(c, digest)
	})
	return c
}

func newInspectCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "inspect IMAGE", Args: cobra.ExactArgs(1),
		Short: "Show an image's ID, version and size, or a bundle's contents",
		Long: `Show an image's ID, version, platform and unpacked size, without pulling its layers. The
size is exact for a root file system and for the output of ` + "`muster image pack`" + `, and
otherwise estimated as three times the download. With --key, the signature is verified.

For a bundle, show its digest, version, platforms, OS image, charts and images.`,
		Example: `  muster image inspect registry.example/os:v8 -o json
  muster image inspect ocifile:shop-v9.tar --key cosign.pub`,
	}
	showImage := func(img openedImage) error {
		found := struct {
			Ref string `json:"ref"`
			image.Identity
			Bytes    int64 `json:"bytes"`
			Verified bool  `json:"verified"`
		}{img.ref, img.Identity(), img.Bytes(), img.options.Key != nil}
		img.progress.Close()
		if img.output.IsStructured() {
			return img.output.Encode(c.OutOrStdout(), found)
		}
		return cmdutil.Printf(c, "id        %s\nversion   %s\nplatform  %s\nsize      %s\nverified  %s\n",
			found.ID, found.Version, found.Platform, progress.FormatBytes(found.Bytes), bundlecmd.FormatVerified(found.Verified))
	}
	withReference(c, func(img openedImage) error {
		found, err := bundlecmd.Inspect(c.Context(), img.ref, img.options)
		switch {
		case errors.Is(err, bundle.ErrNotBundle):
			return img.open(c, showImage)
		case err != nil:
			return openError(err)
		}
		img.progress.Close()
		if img.output.IsStructured() {
			return img.output.Encode(c.OutOrStdout(), found)
		}
		return found.Print(c.OutOrStdout())
	})
	return c
}
