package staging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/upgrade/image"
)

// Policy is the image policy in a cloud-config. The keys are Kairos's.
type Policy struct {
	source, recovery string   // upgrade.system.source, upgrade.recovery-system.source
	key              []byte   // cosign-key; nil if no signature is required
	caCerts          []string // ca_certs.trusted
	insecure         bool     // upgrade.allow-insecure-registries
	Reboot           bool     // upgrade.reboot
}

// Apply adds the policy to o. A key that o already has takes precedence.
func (p Policy) Apply(o *image.Options) {
	if o.Key == nil {
		o.Key = p.key
	}
	o.Insecure, o.CACerts = o.Insecure || p.insecure, p.caCerts
}

// PolicyFromConfig returns the image policy of cfg. It reads the signature key only if withKey is set.
func PolicyFromConfig(cfg *config.Config, withKey bool) (p Policy, err error) {
	block, err := cfg.KairosUpgrade()
	if err != nil {
		return p, invalid(err)
	}
	p = Policy{
		source: block.System.Source, recovery: block.Recovery.Source, caCerts: cfg.CACerts,
		insecure: bool(block.Insecure), Reboot: bool(block.Reboot),
	}
	p.source = cmp.Or(p.source, block.System.URI) // older Kairos
	p.recovery = cmp.Or(p.recovery, block.Recovery.URI)
	if withKey {
		var keys []string
		keys, _, err = SigningKeys(cfg)
		p.key = image.JoinKeys(keys)
	}
	return p, err
}

// LoadPolicy returns the image policy of the machine's configuration, or of src.Files. The machine's has the site's
// signing keys, if there are any. If withKey is set it fails closed: a configuration that cannot be read completely
// might require signatures.
func (s Stager) LoadPolicy(ctx context.Context, src config.Sources, withKey bool) (Policy, error) {
	siteKeys, err := os.ReadFile(s.SiteKeys)
	if !withKey || len(src.Files) > 0 || errors.Is(err, fs.ErrNotExist) {
		return loadPolicy(ctx, src, withKey)
	}
	if err != nil {
		return Policy{}, fmt.Errorf("read the site's signing keys (pass --key FILE to override them): %w", err)
	}
	p, err := loadPolicy(ctx, src, false)
	p.key = siteKeys
	return p, err
}

func loadPolicy(ctx context.Context, src config.Sources, withKey bool) (Policy, error) {
	cfg, _, err := config.Load(ctx, src)
	if err == nil {
		p, err := PolicyFromConfig(cfg, withKey)
		needsKey := withKey && p.key == nil
		if err == nil && needsKey && cfg.Incomplete() {
			err = invalid(errors.New("cannot fetch config_url, so it is unknown whether a signature is required. " +
				"Pass --key FILE to verify the image with that key, or --config FILE with the lines " +
				"\"#cloud-config\" and \"cosign: false\" to skip verification"))
		}
		return p, err
	}
	if !withKey && len(src.Files) == 0 {
		// Source and key are on the command line. A broken configuration must not block its own repair.
		return Policy{}, nil
	}
	err = fmt.Errorf("cannot read the signature policy (pass --key FILE to override it): %w", err)
	if errors.As(err, new(*config.InvalidError)) || errors.Is(err, fs.ErrNotExist) {
		err = invalid(err)
	}
	return Policy{}, err
}

// Source returns the configured image reference of the system, or of the recovery system.
func (p Policy) Source(recovery bool) (string, error) {
	source, key := p.source, "upgrade.system.source"
	if recovery {
		source, key = p.recovery, "upgrade.recovery-system.source"
	}
	if source == "" {
		return "", invalid(fmt.Errorf("no image specified; pass IMAGE or set %s in the cloud-config. "+
			"See `muster os upgrade --help`",
			key))
	}
	if _, err := image.Parse(source); err != nil {
		return "", invalid(fmt.Errorf("%s in the cloud-config: %w", key, err))
	}
	return source, nil
}

// applyPolicy adds the policy of the machine's own configuration to o.
func (s Stager) applyPolicy(ctx context.Context, o *image.Options) error {
	policy, err := s.LoadPolicy(ctx, s.Config, o.Key == nil)
	if err != nil {
		return err
	}
	policy.Apply(o)
	return nil
}
