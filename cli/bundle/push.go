package bundle

import (
	"context"
	"crypto/ecdsa"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/fleet"
	"github.com/muster-edge/muster/internal/signingkey"
	"github.com/muster-edge/muster/upgrade/image"
)

// publication is what `muster bundle pack` does with a finished bundle.
type publication struct {
	repository, keyFile string
	isRelease           bool

	// prepare sets the rest.
	options     image.Options
	destination *image.Destination // nil without --push
	key         *ecdsa.PrivateKey  // nil without --sign
	trustedKeys []string           // of the fleet
}

func (p *publication) addTo(c *cobra.Command) {
	c.Flags().StringVar(&p.repository, "push", "", "`REPOSITORY` to push to, with the version as the tag")
	c.Flags().StringVar(&p.keyFile, "sign", "", "with --push, sign with the private key in `FILE`, from muster fleet init")
	c.Flags().BoolVar(&p.isRelease, "release", false, "with --push, set upgrade.release in the fleet's base.yaml")
}

// prepare checks the flags, because packing can take long.
func (p *publication) prepare(c *cobra.Command, version string, o image.Options) (err error) {
	signs := c.Flags().Changed("sign") // even if it is empty, as from an unset variable
	if !c.Flags().Changed("push") {
		if signs || p.isRelease {
			return cmdutil.UsageError(errors.New("--sign and --release require --push"))
		}
		return nil
	}
	p.options = o
	tag := strings.ReplaceAll(version, "+", "_") // as Helm does
	if p.destination, err = image.NewDestination(p.repository, tag, o); err != nil {
		return cmdutil.UsageError(fmt.Errorf("--push: %w", err))
	}
	if signs {
		if p.key, err = signingkey.Read(p.keyFile); err != nil {
			return cmdutil.UsageError(fmt.Errorf("--sign: %w", err))
		}
	}
	if !p.isRelease {
		return nil
	}
	dir, err := openFleet()
	if err == nil {
		p.trustedKeys, err = dir.SigningKeys()
	}
	return err
}

func openFleet() (*fleet.Directory, error) {
	cfg, err := client.DefaultConfig()
	if err != nil {
		return nil, err
	}
	return fleet.OpenDirectory(cfg)
}

// release names a pushed bundle in the fleet directory, unless the sites would refuse its signature.
func (p *publication) release(c *cobra.Command, reference string) error {
	if err := p.verify(c.Context(), reference); err != nil {
		if errors.Is(err, image.ErrUnsigned) || errors.Is(err, image.ErrSignature) {
			err = cmdutil.RefusedError(errors.New("no key of the fleet's cosign-key has signed it. " +
				"Repeat the command with --sign, or after `cosign sign`"))
		}
		return fmt.Errorf("the bundle was pushed, but not released: %w", err)
	}
	dir, err := openFleet() // it may have been edited during the upload
	if err != nil {
		return err
	}
	file, err := dir.SetRelease(reference)
	if err == nil {
		fmt.Fprintf(c.ErrOrStderr(), "Updated upgrade.release in %s. `muster fleet apply` rolls it out.\n", file)
	}
	return err
}

func (p *publication) verify(ctx context.Context, reference string) error {
	if len(p.trustedKeys) == 0 {
		return nil
	}
	o := p.options
	o.Key = image.JoinKeys(p.trustedKeys)
	_, err := Inspect(ctx, reference, o)
	return err
}
