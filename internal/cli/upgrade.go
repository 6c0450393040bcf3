//go:build linux

package cli

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/internal/config"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/node/controller/imageshare"
	"github.com/muster-edge/muster/node/k3s"
	"github.com/muster-edge/muster/node/k3s/release"
	"github.com/muster-edge/muster/node/memory"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/image"
)

// upgradeCache is where an upgrade pulls to: on the disk, because /tmp of these machines is memory, and there after a
// power cut, because what is pulled is not pulled twice.
var upgradeCache = filepath.Join(node.DefaultStateDir, "images")

// membersSocket is where the agent gives what other members of the site have of an image.
var membersSocket = filepath.Join(node.DefaultRunDir, imageshare.Socket)

// upgradeLeaves is how many bytes a pull leaves there: etcd, K3s and the agent write to the same disk.
const upgradeLeaves = 256 << 20

func newUpgradeCommand() *cobra.Command {
	var o upgrade.Options
	var arm, reboot, here bool
	var files []string
	c := &cobra.Command{
		Use: "upgrade [--source REF]", Args: cobra.NoArgs,
		Short: "Install another image beside the one that runs",
		Long: `Install another image beside the one that runs. The next boot tries it; when it does
not prove good (the agent, its units and the node in its role), the machine goes back
to the image that runs now.

REF is one of
` + referenceForms + `
Without --source it is upgrade.system.source of the cloud-config, with --recovery
upgrade.recovery-system.source. When the cloud-config names a cosign-key, or --key does,
an image without a valid signature is refused.

Space, signature and everything that an image must hold are checked before a slot is
replaced; an interrupt or a power cut leaves the machine as it was, and the same command
continues what was pulled.

The work goes on when this command or its session ends; the same command then shows it
again. Ctrl-C stops the work, because a person who presses it wants that, and a line that
breaks wants nothing.

With --stage the image is written and checked, and no boot tries it yet, however often the
machine restarts. The same upgrade without --stage arms it by renaming files, and so does
--arm, which needs no REF: the registry or the stick may be gone. Another image takes the
place of a staged one.

Exit code 3: the command was ended, but not by Ctrl-C, and the upgrade goes on.
Exit code 4: the running image is still on trial, or was rolled back and runs until the
restart; an image fell back and is not quarantined yet, because the running one has not
proved good since; the new one is quarantined because it fell back on this hardware
before, or is not signed by the key; no image is staged for --arm; or another upgrade is
at work.`,
		Example: `  muster upgrade                     # what the cloud-config names
  muster upgrade --source oci:registry.example/box:v7 --key cosign.pub --reboot
  muster upgrade --source ocifile:/media/box-v7.tar
  muster upgrade --source oci:registry.example/box:v7 --stage    # today
  muster upgrade --arm --reboot                                  # tonight
  muster upgrade --source oci:registry.example/box:v7 --recovery`,
	}
	c.Flags().StringVar(&o.Source, "source", "", "the image (default: what the cloud-config names)")
	c.Flags().BoolVar(&o.Recovery, "recovery", false, "replace the recovery system, and not active")
	c.Flags().BoolVar(&o.Stage, "stage", false, "write the image, and leave the next boot as it is")
	c.Flags().BoolVar(&arm, "arm", false, "have the next boot try the image that is staged")
	c.Flags().BoolVar(&o.Force, "force", false, "also an image that fell back, is quarantined or is installed already")
	c.Flags().BoolVar(&reboot, "reboot", false,
		"restart the machine when it is done, as muster reboot does (default: upgrade.reboot of the cloud-config)")
	c.Flags().StringArrayVar(&files, "config", nil,
		"read this cloud-config in place of the machine's own; may be repeated")
	c.Flags().BoolVar(&here, "here", false, "do it in this process")
	if err := c.Flags().MarkHidden("here"); err != nil {
		panic(err) // there is one
	}
	for _, other := range []string{"arm", "recovery", "reboot"} {
		c.MarkFlagsMutuallyExclusive("stage", other)
	}
	complete(c, "source", completeReference)
	asJSON := output(c)
	options := sourceFlags(c)
	for _, other := range []string{"source", "recovery", "key"} {
		c.MarkFlagsMutuallyExclusive("arm", other)
	}
	c.RunE = func(c *cobra.Command, _ []string) error {
		if !here {
			work := background{
				Command: c, name: "upgrade", args: os.Args[1:],
				rest: "`muster state` shows what the machine starts, and the same command goes on with what was pulled",
			}
			if taken, err := work.run(nil); taken {
				return err
			}
		}
		imageOptions, err := options()
		if err != nil {
			return err
		}
		if _, err := image.Parse(o.Source); err != nil && o.Source != "" {
			return usage(err)
		}
		m, boot, err := slots()
		if err != nil {
			return err
		}
		policy, err := machinePolicy(c, files, imageOptions.Key == nil && !arm)
		if err != nil {
			return err
		}
		if o.Source == "" && !arm {
			if o.Source, err = policy.sourceFor(o.Recovery); err != nil {
				return err
			}
		}
		policy.complete(&imageOptions)
		if !c.Flags().Changed("reboot") {
			reboot = policy.reboot && !o.Recovery && !o.Stage
		}
		var result upgrade.Result
		if arm {
			result, err = armStaged(c, m, o)
		} else {
			result, err = installBeside(c, m, o, imageOptions, func(*image.Image) {})
		}
		if err != nil {
			return osError(interrupted(err, "the machine starts what it did before"))
		}
		pending := result.Slot == upgrade.Active && result.ID != boot.Image && !o.Stage
		err = answer(c, *asJSON, result, func(w io.Writer, r upgrade.Result) error {
			return writeUpgrade(w, r, pending, reboot)
		})
		if err != nil || !reboot || result.Unchanged && !pending {
			return err
		}
		return restartInTurn(c, o.Force)
	}
	c.AddCommand(newUnquarantineCommand())
	return c
}

// machinePolicy reads this machine's cloud-config. One that cannot be read may be one that demands signatures: then
// nothing is installed before somebody says which key counts.
func machinePolicy(c *cobra.Command, files []string, withKey bool) (imagePolicy, error) {
	cfg, _, err := config.Load(c.Context(), sources(files))
	if err == nil {
		p, err := policyOf(cfg, withKey)
		if err == nil && withKey && p.key == nil && cfg.Incomplete() {
			err = usage(errors.New("what config_url names cannot be had, so that it is not known whether a signature is demanded: --key FILE says who must have signed; " +
				"--config FILE, a file with the lines \"#cloud-config\" and \"cosign: false\", that nobody must"))
		}
		return p, err
	}
	if !withKey && len(files) == 0 {
		// source and key are on the command line: a broken configuration must not keep it from being repaired
		return imagePolicy{}, nil
	}
	return imagePolicy{},
		invalid(fmt.Errorf("whether a signature is demanded cannot be read (--key FILE says so in its place): %w", err))
}

func (p imagePolicy) sourceFor(recovery bool) (string, error) {
	source, key := p.source, "upgrade.system.source"
	if recovery {
		source, key = p.recovery, "upgrade.recovery-system.source"
	}
	if source == "" {
		return "", usage(fmt.Errorf("which image? --source REF, or %s in the cloud-config; see `muster upgrade --help`",
			key))
	}
	if _, err := image.Parse(source); err != nil {
		return "", usage(fmt.Errorf("%s of the cloud-config: %w", key, err))
	}
	return source, nil
}

// installBeside is the upgrade itself, shown on the way. What was pulled is kept until an upgrade is done.
func installBeside(
	c *cobra.Command, m *upgrade.Machine, o upgrade.Options, imageOptions image.Options, opened func(*image.Image),
) (upgrade.Result, error) {
	memory.StartLarge()
	ours := imageOptions.Cache == ""
	if ours {
		imageOptions.Cache = upgradeCache
		if boot, err := m.Booted(); err == nil && boot.Slot != upgrade.Recovery { // where it is memory
			imageOptions.KeepFree = upgradeLeaves
		}
	}
	imageOptions.Members = membersSocket
	progress := startMeter(c.Context(), c.ErrOrStderr())
	defer progress.close()
	imageOptions.Progress, o.Progress = progress.show, progress.show
	progress.report("look at "+o.Source, 0, 0)
	img, err := openImage(c, o.Source, imageOptions)
	if err != nil {
		return upgrade.Result{}, err
	}
	opened(img)
	warn := watchKubernetes(c, m, &o, progress)
	result, err := m.Upgrade(c.Context(), img, o)
	if err = errors.Join(err, img.Close()); err != nil {
		return upgrade.Result{}, err
	}
	warn()
	if _, err := os.Stat(membersSocket); ours && !o.Stage && err != nil { // the agent does so when no other machine needs it
		if err := image.Prune(imageOptions.Cache); err != nil {
			progress.say("warning: " + err.Error()) // the upgrade is done all the same
		}
	}
	return result, nil
}

// watchKubernetes has an upgrade look at the K3s of the image; warn says if another has to run in between.
func watchKubernetes(c *cobra.Command, m *upgrade.Machine, o *upgrade.Options, progress *meter) (warn func()) {
	hurdle := ""
	if boot, err := m.Booted(); err == nil && boot.Slot != upgrade.Recovery && !o.Recovery {
		before := o.Look
		o.Look = func(root string) {
			if next, err := k3s.VersionIn(c.Context(), root); err == nil { // an image may be without K3s
				runs, _ := k3s.VersionIn(c.Context(), "/") // and this machine, too
				hurdle = release.Hurdle(runs, next)
			}
			if before != nil {
				before(root)
			}
		}
	}
	return func() {
		if hurdle != "" {
			progress.say("warning: " + hurdle + " (`muster upgrade --source …` replaces this one)")
		}
	}
}

// armStaged arms what is staged. Nobody is asked for the image.
func armStaged(c *cobra.Command, m *upgrade.Machine, o upgrade.Options) (upgrade.Result, error) {
	s, err := m.State(c.Context(), false)
	if err != nil {
		return upgrade.Result{}, err
	}
	staged := s.Slots[upgrade.Staged]
	if staged.Digest == "" && staged.Problem != "" {
		return upgrade.Result{},
			fmt.Errorf("%w: what is staged cannot be read: %s; `muster upgrade --stage` writes it anew",
				upgrade.ErrRefused, staged.Problem)
	}
	if staged.Digest == "" {
		err := fmt.Errorf("%w: no image is staged; `muster upgrade --stage` writes one", upgrade.ErrRefused)
		return upgrade.Result{}, err
	}
	progress := startMeter(c.Context(), c.ErrOrStderr())
	defer progress.close()
	o.Source, o.Progress = "the staged image", progress.show
	warn := watchKubernetes(c, m, &o, progress)
	result, err := m.Arm(c.Context(), strings.TrimPrefix(staged.Digest, "sha256:"), o)
	if err == nil {
		warn()
	}
	return result, err
}

// writeUpgrade says what was done; pending: another image runs than the slot holds.
func writeUpgrade(w io.Writer, r upgrade.Result, pending, reboot bool) error {
	next := "the next boot tries it (`muster state`, after it `muster why`)"
	switch {
	case r.Slot == upgrade.Staged:
		image := imageName(r.Version, r.ID)
		_, err := fmt.Fprintf(w, "%s is staged; `muster upgrade --arm` has the next boot try it\n", image)
		return err
	case r.Unchanged && !pending:
		_, err := fmt.Fprintf(w, "%s holds %s already; nothing to do (--force writes it again)\n", r.Slot,
			imageName(r.Version, r.ID))
		return err
	case r.Slot == upgrade.Recovery:
		next = "it starts when recovery is asked for"
	case reboot:
		next = "the restart tries it"
	}
	_, err := fmt.Fprintf(w, "%s holds %s; %s\n", r.Slot, imageName(r.Version, r.ID), next)
	return err
}
