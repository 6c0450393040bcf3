// Package bundle implements `muster bundle`, which packs and publishes applications. It needs Linux.
package bundle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/bundle/pack"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/internal/progress"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/upgrade/image"
)

// NewCommand returns `muster bundle`.
func NewCommand() *cobra.Command {
	parent := &cobra.Command{
		Use: "bundle", Short: "Package an application for a rollout",
		Long: `A bundle is one OCI index with Helm charts, their container images and optionally the OS
image. Show one with ` + "`muster image inspect`" + `, and deploy it with ` + "`muster rollout start`.",
	}
	parent.AddCommand(newPackCommand())
	return parent
}

func newPackCommand() *cobra.Command {
	var out cmdutil.ImageOutput
	var publish publication
	var version string
	var listImages bool
	c := &cobra.Command{
		Use: "pack FILE (--push REPOSITORY | --out PATH)", Args: cobra.ExactArgs(1),
		Short: "Build a bundle from charts, manifests and images",
		Long: `Build the bundle that FILE describes. Paths are relative to FILE:

  version: v9
  system: oci:registry.example/os:v8       # optional; without it, the OS is unchanged
  platforms: [linux/amd64]
  charts:                                  # installed in this order
    - {name: mqtt, namespace: shop, chart: mosquitto-2.4.1.tgz, values: [a.yaml, b.yaml]}
    - {name: web, namespace: shop, chart: ./web}
    - {name: extra, namespace: shop, manifests: ./yaml}
  images: [registry.example/toolbox:3]     # in addition to those that the charts use

The charts are rendered as a site would, with helm from PATH or HELM_BIN. The images of
their containers are packed. Add any other image that they name, such as in an argument,
to images or to skip_images; --list-images shows them all.

The first use of a tag pins it in a lock file next to FILE (bundle.lock); commit that file.
The same input yields the same digest. An existing layout is updated, and its layers are
not downloaded again. --key verifies the OS image.

The command prints the digest, or with --push the reference NAME:VERSION@DIGEST. It uses the
logins of Docker and Podman, and never moves a tag. --sign writes a cosign signature; for
any other key, run cosign on the reference.`,
		Example: `  muster bundle pack bundle.yaml --list-images
  muster bundle pack bundle.yaml --out shop-v9.tar
  muster bundle pack bundle.yaml --push registry.example/shop --sign ~/.config/muster/signing.key --release
  cosign sign --key cosign.key "$(muster bundle pack bundle.yaml --push registry.example/shop)"`,
	}
	output, imageOptions := cmdutil.AddOutputFlag(c), cmdutil.AddSourceFlags(c)
	out.AddTo(c)
	publish.addTo(c)
	c.Flags().StringVar(&version, "version", "", "version of the bundle (default: the version in FILE)")
	c.Flags().BoolVar(&listImages, "list-images", false, "list the images without downloading them, and write nothing")
	c.RunE = func(c *cobra.Command, args []string) error {
		switch writes := !out.IsEmpty() || publish.repository != ""; {
		case !writes && !listImages:
			return cmdutil.MissingError(c, "FILE and one of --push and --out")
		case writes && listImages:
			return cmdutil.UsageError(errors.New("--list-images writes nothing; leave out --push and --out"))
		}
		spec, err := pack.Load(args[0])
		if err != nil {
			return cmdutil.UsageError(err)
		}
		if spec.Version = cmp.Or(version, spec.Version); spec.Version == "" && !listImages {
			return cmdutil.UsageError(
				fmt.Errorf("%s has no version; add one, such as `version: v1`, or use --version", args[0]))
		}
		if err := bundle.ValidateVersion(version); err != nil && version != "" {
			return cmdutil.UsageError(err)
		}
		o := pack.Options{KubeVersion: release.DefaultVersion}
		if o.Images, err = imageOptions(); err != nil {
			return err
		}
		if err := publish.prepare(c, spec.Version, o.Images); err != nil {
			return err
		}
		o.Helm = pack.HelmProgram{Path: cmp.Or(os.Getenv("HELM_BIN"), "helm"), Insecure: o.Images.Insecure}
		meter := cmdutil.StartMeter(c.Context(), c.ErrOrStderr())
		o.Images.Progress, o.Warn = meter.ShowProgress, meter.Warn
		var packed packedBundle
		plan, err := pack.NewPlan(c.Context(), spec, o)
		if err == nil && !listImages {
			packed, err = writeBundle(c.Context(), plan, out, &publish, meter)
		}
		meter.Close()
		switch {
		case errors.Is(err, pack.ErrSpec), errors.Is(err, bundle.ErrInvalid):
			return cmdutil.UsageError(err)
		case errors.Is(err, image.ErrTagTaken):
			return cmdutil.RefusedError(fmt.Errorf("%w; choose a new --version", err))
		case errors.Is(err, image.ErrPlatform): // the usual hint names a flag that this command lacks
			return fmt.Errorf("%w; check `platforms` in %s, or list an unused image in `skip_images`", err, args[0])
		case err != nil:
			return cmdutil.OSError(cmdutil.WrapInterrupted(err, "the bundle was not written"))
		case listImages && output.IsStructured():
			return output.Encode(c.OutOrStdout(), plan.Images())
		case listImages:
			return printImages(c.OutOrStdout(), plan.Images())
		}
		err = cmdutil.Print(c, *output, packed, func(w io.Writer, b packedBundle) error {
			_, err := fmt.Fprintln(w, cmp.Or(b.Reference, b.Digest))
			return err
		})
		if err != nil || !publish.isRelease {
			return err
		}
		return publish.release(c, packed.Reference)
	}
	return c
}

// packedBundle is the output of `muster bundle pack -o json`.
type packedBundle struct {
	Digest    string `json:"digest"`
	Reference string `json:"reference,omitempty"` // with --push
}

func writeBundle(
	ctx context.Context, plan *pack.Plan, out cmdutil.ImageOutput, publish *publication, meter *cmdutil.Meter,
) (packed packedBundle, err error) {
	if err := plan.CheckImages(); err != nil { // before out creates a directory
		return packed, err
	}
	packed.Digest, err = out.Write(func(layout, archive string) (string, error) {
		digest, err := plan.Pack(ctx, layout, archive)
		if err == nil && publish.destination != nil {
			meter.Report("push to "+publish.repository, 0, 0)
			packed.Reference, err = publish.destination.Push(ctx, layout, digest, publish.key)
		}
		return digest.String(), err
	})
	return packed, err
}

func printImages(out io.Writer, images []pack.Image) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "IMAGE\tACTION\tFOUND IN")
	for _, i := range images {
		fmt.Fprintf(w, "%s\t%s\t%s\n", i.Name, i.Action, i.Origin())
	}
	return w.Flush()
}

// Info is the output of `muster image inspect` for a bundle. It omits the charts' values, which may be secret.
type Info struct {
	Ref         string            `json:"ref"`
	Digest      string            `json:"digest"`
	Version     string            `json:"version"`
	Platforms   []string          `json:"platforms"`
	System      map[string]string `json:"system"`
	Application string            `json:"application"`
	Rollback    bool              `json:"rollback"`
	Bytes       int64             `json:"bytes"` // of the application, for all platforms
	Verified    bool              `json:"verified"`
	Charts      []Part            `json:"charts"`
	Images      []Part            `json:"images"`
}

// Part is a chart or an image.
type Part struct {
	Name      string `json:"name"`
	Namespace string `json:"namespace,omitempty"`
	Digest    string `json:"digest"`
	Bytes     int64  `json:"bytes"`
}

// Inspect describes a bundle. It returns [bundle.ErrNotBundle] for any other image.
func Inspect(ctx context.Context, ref string, o image.Options) (Info, error) {
	source, err := image.Parse(ref)
	if err != nil {
		return Info{}, err
	}
	b, err := bundle.Open(ctx, source, o)
	if err != nil {
		return Info{}, err
	}
	app := b.Application
	info := Info{
		Ref: ref, Digest: b.Digest.String(), Version: app.Version, Platforms: app.Platforms, System: b.System,
		Application: app.Digest.String(), Rollback: app.Rollback, Verified: o.Key != nil,
		Charts: []Part{}, Images: []Part{},
	}
	for _, d := range app.Blobs(app.Platforms...) {
		info.Bytes += d.Size
	}
	for _, c := range app.Charts {
		info.Charts = append(info.Charts, Part{c.Name, c.Namespace, c.Archive.Digest.String(), c.Archive.Size})
	}
	for _, i := range app.Images {
		part := Part{Name: i.Name, Digest: i.Manifest.Digest.String()}
		for _, d := range (&bundle.Application{Images: []bundle.Image{i}}).Blobs(app.Platforms...) {
			part.Bytes += d.Size
		}
		info.Images = append(info.Images, part)
	}
	return info, b.Close()
}

// Print writes the description as text.
func (b Info) Print(out io.Writer) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "bundle\t%s\nversion\t%s\nplatforms\t%s\n", b.Digest, b.Version, strings.Join(b.Platforms, ", "))
	if len(b.System) == 0 {
		fmt.Fprintln(w, "system\tnone (the OS is unchanged)")
	}
	for _, platform := range b.Platforms {
		if digest := b.System[platform]; digest != "" {
			fmt.Fprintf(w, "system\t%s (%s)\n", digest, platform)
		}
	}
	rollback := "automatic"
	if !b.Rollback {
		rollback = "disabled"
	}
	fmt.Fprintf(w, "size\t%s, without the OS image\nrollback\t%s\nverified\t%s\n", progress.FormatBytes(b.Bytes), rollback,
		FormatVerified(b.Verified))
	if len(b.Charts) > 0 {
		fmt.Fprintln(w, "\nCHART\tNAMESPACE\tDIGEST\tSIZE")
	}
	for _, c := range b.Charts {
		fmt.Fprintf(w, "%s\t%s\t%.19s\t%s\n", c.Name, c.Namespace, c.Digest, progress.FormatBytes(c.Bytes))
	}
	if len(b.Images) > 0 {
		fmt.Fprintln(w, "\nIMAGE\tDIGEST\tSIZE")
	}
	for _, i := range b.Images {
		fmt.Fprintf(w, "%s\t%.19s\t%s\n", i.Name, i.Digest, progress.FormatBytes(i.Bytes))
	}
	return w.Flush()
}

// FormatVerified describes whether an image's signature was verified.
func FormatVerified(verified bool) string {
	if verified {
		return "yes"
	}
	return "no (use --key to verify the signature)"
}
