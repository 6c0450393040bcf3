//go:build linux

package cli

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/roles/rollout"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// takeHere is what imagesHere is on a machine.
func takeHere(c *cobra.Command) takeImage {
	c.ValidArgsFunction = completeOneReference
	options := sourceFlags(c)
	return func(ref string) (found rollout.Image, rate int64, err error) {
		o, err := options()
		if err == nil {
			found, err = stageHere(c, ref, o)
		}
		return found, int64(o.Rate), err
	}
}

// newRolloutStageCommand is what the agent asks, as a process of its own, when the site is to run an image that nobody has
// fetched on a machine.
func newRolloutStageCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "stage REF", Args: cobra.ExactArgs(1), Hidden: true,
		Short: "Write an image beside this machine's own, which checks it, and print what it is",
	}
	output(c)
	take := takeHere(c)
	c.RunE = func(c *cobra.Command, args []string) error {
		found, _, err := take(args[0])
		if err != nil {
			return err
		}
		return api.WriteJSON(c.OutOrStdout(), found)
	}
	return c
}

// newRolloutPublishedCommand is what the agent asks, as a process of its own, of the tag that the site follows.
func newRolloutPublishedCommand() *cobra.Command {
	c := &cobra.Command{
		Use: "published TAG", Args: cobra.ExactArgs(1), Hidden: true,
		Short: "Print what a tag names, and what the holder of this machine's cosign-key says of it",
	}
	output(c)
	options := sourceFlags(c)
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		o, err := options()
		if err != nil {
			return err
		}
		source, err := image.Parse(args[0])
		if err != nil {
			return usage(err)
		}
		if source, err = pinned(c, source, &o); err != nil {
			return err
		}
		if o.Key == nil {
			return usage(errors.New("what a site runs by itself has to be signed, and the configuration switches that off (cosign: false)"))
		}
		found, err := source.Open(c.Context(), o)
		if err != nil {
			return osError(err)
		}
		defer func() { err = errors.Join(err, found.Close()) }()
		claims, err := found.Claims(c.Context())
		if err != nil {
			return osError(err)
		}
		given := rollout.Image{Version: found.Identity().Version, Source: source.String()}
		given.Digest, given.Platforms = found.Platforms()
		return api.WriteJSON(c.OutOrStdout(), rollout.Published{Image: given, Claims: claims})
	}
	return c
}

// pinned returns what a source names now. It completes o with what this machine's policy says of images.
func pinned(c *cobra.Command, source image.Source, o *image.Options) (image.Source, error) {
	policy, err := machinePolicy(c, nil, o.Key == nil)
	if err != nil {
		return source, err
	}
	policy.complete(o)
	if source, err = source.Pin(c.Context(), *o); err != nil {
		return source, osError(err)
	}
	return source, nil
}

// stageHere writes the image beside this machine's own, which checks it.
func stageHere(c *cobra.Command, ref string, imageOptions image.Options) (found rollout.Image, err error) {
	source, err := image.Parse(ref)
	if err != nil {
		return found, usage(err)
	}
	m, boot, err := slots()
	if err != nil {
		return found, err
	}
	if source, err = pinned(c, source, &imageOptions); err != nil {
		return found, err
	}
	kept := imageOptions
	kept.Cache, kept.KeepFree = upgradeCache, upgradeLeaves
	// The site has the image from this machine's cache. Where there is no room for that, every machine needs the file. Of a
	// folder no other machine makes the same image.
	switch shared, err := source.Keep(c.Context(), kept); {
	case errors.Is(err, unix.ENOSPC) && !strings.HasPrefix(ref, "dir:"):
		fmt.Fprintf(c.ErrOrStderr(), "warning: other machines cannot have the image from this one, and need %s themselves: %v\n", source, err)
	case err != nil:
		return found, osError(err)
	case shared.String() != source.String():
		source, imageOptions.Cache = shared, ""
	}
	minor := 0 // an image without K3s is one for a site without Kubernetes
	o := upgrade.Options{Source: source.String(), Stage: true, Look: func(root string) {
		minor = k3s.MinorIn(c.Context(), root)
	}}
	result, err := installBeside(c, m, o, imageOptions, func(i *image.Image) {
		found.Digest, found.Platforms = i.Platforms()
		// If the agent does not hear of it, the others fetch the image later, when it is the target.
		_ = imageshare.Announce(c.Context(), membersSocket, "sha256:"+i.Identity().ID, source.String(), int64(imageOptions.Rate))
	})
	if err != nil {
		return found, osError(interrupted(err, "the site runs what it did before"))
	}
	switch {
	case result.Unchanged && result.ID == boot.Image:
		minor = k3s.MinorIn(c.Context(), "/")
	case result.Unchanged:
		return found, &api.ExitError{Code: api.ExitRefused, Err: errors.New(
			"this machine tries that image at its next start, as somebody asked: `muster reboot` first, or start the rollout on another master")}
	}
	found.Version, found.Minor, found.Source = cmp.Or(result.Version, fmt.Sprintf("%.12s", result.ID)), minor, source.String()
	return found, nil
}
