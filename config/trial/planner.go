package trial

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
)

// Plan describes the effect of a new configuration on this machine.
type Plan struct {
	File    string         // the file to replace
	Text    []byte         // its new content, without machine-specific keys
	Local   []byte         // the machine-specific keys of the current content
	Config  *config.Config // the result of all sources
	Changes []config.Change
	Restart config.Restart
	// Reconciles is true if the reconcile stage changes and this machine runs it.
	Reconciles bool
	// Warnings describe leftovers that the change does not remove.
	Warnings []string
}

// Planner computes the effect of a new configuration on this machine, taking all its other sources into account.
type Planner struct {
	Node

	Store *Store
	// Current is the configuration that the agent loaded at startup.
	Current *config.Config
	// Dir must contain the file to replace. It is persistent, and available from the first boot stage.
	Dir string
	// HostOS is true for a package installation, which runs no boot stages.
	HostOS bool

	last    atomic.Pointer[cachedDocument]
	applied atomic.Pointer[config.Config] // see SetApplied
}

// SetApplied records a configuration that was applied without a restart. Later plans start from it.
func (p *Planner) SetApplied(c *config.Config) { p.applied.Store(c) }

// Applied returns the configuration that is in effect.
func (p *Planner) Applied() *config.Config { return cmp.Or(p.applied.Load(), p.Current) }

// Node loads and checks configurations on this machine.
type Node interface {
	// Load reads the machine's configuration, with the texts in overlay in place of the files with these paths.
	Load(ctx context.Context, overlay map[string][]byte) (*config.Config, error)
	// Preflight returns an error if the configuration cannot work on this machine.
	Preflight(ctx context.Context, c *config.Config, master bool) error
}

// cachedDocument is the last result of [Document.Effective], which parses YAML. The agent calls SiteConfig after every change in the site.
type cachedDocument struct {
	source    Document
	effective []byte
}

// siteFileNames are the names that installers give the file with the site-wide configuration, in order of precedence.
var siteFileNames = []string{"95_userdata.yaml", "90_custom.yaml", "site.yaml"}

// SiteConfig returns the file that site configurations replace, and its content without machine-specific keys. It
// returns an error if there is no such file.
func (p *Planner) SiteConfig() (file string, text []byte, err error) {
	state, err := p.Store.Read()
	if err != nil {
		return "", nil, err
	}
	file = cmp.Or(state.File, p.Current.Origin("p2p.network_token").File)
	if dir := filepath.Dir(file); filepath.Base(file) == MachineFile { // the state file was corrupt
		for _, name := range siteFileNames {
			if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
				file = filepath.Join(dir, name)
				break
			}
		}
	}
	if !strings.HasPrefix(file, p.Dir) || file == "" {
		return "", nil, fmt.Errorf("this node's token comes from %s, but only a file in %s can be replaced by a new "+
			"configuration; move the token there",
			cmp.Or(file, "an unknown source"), p.Dir)
	}
	if text, err = os.ReadFile(file); err != nil {
		return "", nil, fmt.Errorf("read node configuration: %w", err)
	}
	last := p.last.Load()
	if last == nil || !bytes.Equal(last.source.Text, text) {
		last = &cachedDocument{source: Document{Text: text}}
		if last.effective, _, err = last.source.Effective(); err != nil {
			return file, nil, err
		}
		p.last.Store(last)
	}
	return file, bytes.Clone(last.effective), nil
}

// Plan returns the effect of doc, or an error if this machine cannot apply it.
func (p *Planner) Plan(ctx context.Context, doc Document, master bool) (plan Plan, err error) {
	if plan.File, _, err = p.SiteConfig(); err != nil {
		return plan, err
	}
	if plan.Text, _, err = doc.Effective(); err != nil {
		return plan, err
	}
	overlay, local, err := Overlay(plan.File, plan.Text)
	if err != nil {
		return plan, err
	}
	plan.Local, plan.Text = local, overlay[plan.File]
	after, err := p.Load(ctx, overlay)
	if err != nil {
		return plan, err
	}
	if after.P2P.NetworkToken != p.Current.P2P.NetworkToken {
		return plan, fmt.Errorf("the configuration would change this node's p2p.network_token; add the "+
			"current token to %s",
			filepath.Join(filepath.Dir(plan.File), MachineFile))
	}
	plan.Config, plan.Changes = after, config.Diff(p.Applied(), after, master, p.HostOS)
	plan.Warnings = config.RemovedManifestWarnings(p.Applied(), after)
	for _, change := range plan.Changes {
		if change.RejectReason != "" {
			return plan, fmt.Errorf("%s: %s", change.Key, change.RejectReason)
		}
		plan.Restart = max(plan.Restart, change.Restart)
	}
	plan.Reconciles = !p.HostOS && !after.Stages().StageEqual(p.Applied().Stages(), "reconcile")
	return plan, p.Preflight(ctx, after, master)
}

// Predict returns the restart that a node of the site needs to get from one configuration to another, and a condition
// for the changes that do not take effect on that node.
func Predict(from, to *config.Config, master, hostOS bool) (restart config.Restart, unapplied condition.Condition) {
	changes := config.Diff(from, to, master, hostOS)
	var ignored []string
	for _, change := range changes {
		restart = max(restart, change.Restart)
		if change.NeedsOSImage {
			ignored = append(ignored, change.Key)
		}
	}
	return restart, UnappliedOnHostOS(ignored, changes)
}

// UnappliedOnHostOS returns the condition, if any, for a package installation that has made changes and ignores some
// keys.
func UnappliedOnHostOS(ignored []string, changes []config.Change) condition.Condition {
	if len(ignored) > 0 {
		return condition.ConfigNeedsOSImage.New("keys", strings.Join(ignored, ", "))
	}
	var keys []string
	for _, change := range changes {
		if change.AwaitsReboot {
			keys = append(keys, change.Key)
		}
	}
	if len(keys) > 0 {
		return condition.ConfigAwaitsReboot.New("keys", strings.Join(keys, ", "))
	}
	return condition.Condition{}
}

// LoadWith returns this machine's configuration as it would be with the site configuration doc, and changes nothing.
func (p *Planner) LoadWith(ctx context.Context, doc Document) (*config.Config, error) {
	file, _, err := p.SiteConfig()
	if err != nil {
		return nil, err
	}
	text, _, err := doc.Effective()
	if err != nil {
		return nil, err
	}
	overlay, _, err := Overlay(file, text)
	if err != nil {
		return nil, err
	}
	return p.Load(ctx, overlay)
}

// Overlay returns the files that change when text replaces file. local is the new content of [MachineFile], or nil if
// that is unchanged. A machine with a fixed host name keeps it.
//
// The first replacement moves all machine-specific keys from the current file to MachineFile. Each later site
// configuration moves the machine-specific keys that a user has added to the file since.
func Overlay(file string, text []byte) (files map[string][]byte, local []byte, err error) {
	kept := filepath.Join(filepath.Dir(file), MachineFile)
	files = map[string][]byte{file: text}
	has, err := os.ReadFile(kept)
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		var current []byte
		if current, err = os.ReadFile(file); err == nil {
			_, local, _, err = config.SplitLocal(file, current)
		}
		if err == nil && local != nil {
			local, err = config.Merge(has, local)
			has, files[kept] = local, local
		}
	}
	if err == nil && hostnamePattern.Match(has) {
		files[file], err = config.WithoutHostnameTemplate(text)
	}
	return files, local, err
}

// hostnamePattern matches the hostname key in MachineFile.
var hostnamePattern = regexp.MustCompile(`(?m)^hostname:`)
