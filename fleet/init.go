package fleet

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"embed"
	"errors"
	"fmt"
	"maps"
	"os/exec"
	"slices"
	"strings"
	"text/template"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/relay"
)

// The files that [Directory.Init] writes for other programs.
const (
	sopsRulesFile = ".sops.yaml"
	alertsFile    = "alerts.yaml"
	keepSitesFile = sitesDir + "/.gitkeep" // sops creates no directory
)

//go:embed starter
var starterTemplates embed.FS

// InitOptions are the choices for a new fleet.
type InitOptions struct {
	// User names the first admin.
	User string
	// RelayAddresses are HOST:PORT pairs.
	RelayAddresses []string
	Window         string
	// IsEncrypted turns on disk encryption.
	IsEncrypted bool
	// OfflineDir gets the second admin's keys, in the layout of $XDG_CONFIG_HOME.
	OfflineDir string
}

// starter is the input of the templates.
type starter struct {
	InitOptions
	Relays     []string
	Admins     []api.User
	Recipients []string // for age
	SigningKey []string // the lines of the public key
}

func (s starter) render(name string) []byte {
	var text bytes.Buffer
	if err := template.Must(template.ParseFS(starterTemplates, "starter/"+name+".tmpl")).Execute(&text, s); err != nil {
		panic(err) // no input makes these templates fail
	}
	return text.Bytes()
}

// Init creates a fleet. It keeps the keys that exist, and writes the base file last, so it can be repeated after an
// interruption.
func (d *Directory) Init(ctx context.Context, opts InitOptions) error {
	if d.HasBase() {
		return api.UsageError(fmt.Errorf("%s is a fleet directory already", d.Path("")))
	}
	s := starter{InitOptions: opts}
	if err := checkChoices(opts); err != nil {
		return api.UsageError(err)
	}
	if err := s.addKeys(d.config); err != nil {
		return fmt.Errorf("create the keys: %w", err)
	}
	err := d.createFiles(map[string][]byte{
		InventoryFile: []byte("name," + RingLabel + "," + boxesLabel + "\n"),
		sopsRulesFile: s.render("sops.yaml"),
		alertsFile:    s.render(alertsFile),
		keepSitesFile: nil,
	})
	if err != nil {
		return err
	}
	for i, address := range opts.RelayAddresses {
		settings := RelaySettings{Address: address, Admins: []string{s.Admins[0].ID, s.Admins[1].ID}}
		spec, err := d.AddRelay(fmt.Sprint("r", i+1), settings)
		if err != nil {
			return err
		}
		s.Relays = append(s.Relays, spec.Relay().String())
	}
	if err := d.ensureRepository(ctx); err != nil {
		return err
	}
	return d.config.WriteFile(baseFile, s.render(baseFile), 0o644)
}

// checkChoices finds the mistakes in the options before anything is written.
func checkChoices(opts InitOptions) error {
	if _, err := exec.LookPath("git"); err != nil {
		return errors.New("a fleet needs Git, which is not in PATH")
	}
	for i, address := range opts.RelayAddresses {
		if _, err := (relay.Installation{Seed: make([]byte, ed25519.SeedSize), Address: address}).Spec(); err != nil {
			return fmt.Errorf("relay %.64q: %w", address, err)
		}
		if slices.Contains(opts.RelayAddresses[:i], address) {
			return fmt.Errorf("the relay %s is listed twice", address)
		}
	}
	err := config.CheckSite(baseFile, fmt.Appendf(nil, "#cloud-config\nupgrade.window: %q\n", opts.Window))
	if invalid, ok := errors.AsType[*tree.InvalidError](err); ok { // its line is in no file yet
		return fmt.Errorf("invalid window: %s", invalid.Problems[0].Text)
	}
	return err
}

// createFiles writes nothing if one of the files exists with other content.
func (d *Directory) createFiles(files map[string][]byte) error {
	names := slices.Sorted(maps.Keys(files))
	for _, name := range names {
		if old, err := d.config.ReadFile(name); err == nil && !isSameText(old, files[name]) {
			return api.UsageError(fmt.Errorf("%s exists already. Move it away, or choose another directory", d.Path(name)))
		}
	}
	for _, name := range names {
		if err := d.config.WriteFile(name, files[name], 0o644); err != nil {
			return err
		}
	}
	return nil
}

func (d *Directory) ensureRepository(ctx context.Context) error {
	if checkout, err := d.Checkout(ctx); err != nil || checkout.HasGit() {
		return err
	}
	cmd := exec.CommandContext(ctx, "git", "init", "--quiet", "--initial-branch=main")
	cmd.Dir = d.Path("")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("git init: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}
