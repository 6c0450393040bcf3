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

	"github.com/muster-edge/muster/internal/config"
)

// Plan is what comes of a text on this machine.
type Plan struct {
	File    string // that it replaces
	Text    []byte // that comes there: what belongs to one machine is left out
	Local   []byte // what of the present text belongs to this machine alone
	Changes []config.Change
	Restart config.Restart
	// Reconciles says that stage reconcile differs, and that this machine runs it.
	Reconciles bool
}

// RunsStages tells whether stages of this machine run for the text.
func (o Plan) RunsStages() bool { return o.Restart == config.RestartMachine || o.Reconciles }

// Planner tells what comes of a text on this machine, which has more sources than the file that is replaced.
type Planner struct {
	Node

	Store *Store
	// Current is what the agent has read when it started.
	Current *config.Config
	// Dir is where the file has to be that is replaced: it is there from the first stage of a boot on, and outlives it.
	Dir string
	// HostOS says that this machine has its own operating system, which runs no stages while it boots.
	HostOS bool

	last atomic.Pointer[cachedDocument]
}

// Node loads and checks configurations on this machine.
type Node interface {
	// Load reads the machine's configuration, with the texts in overlay in place of the files with these paths.
	Load(ctx context.Context, overlay map[string][]byte) (*config.Config, error)
	// Verify returns an error if the machine does not accept the document's signature.
	Verify(Document) error
	// Preflight returns an error if the configuration cannot work on this machine.
	Preflight(ctx context.Context, c *config.Config, master bool) error
	// MatchesPolicy reports whether the configuration agrees with the site's policy.
	MatchesPolicy(*config.Config) bool
}

// cachedDocument is the last result of [Document.Effective], which parses YAML. The agent calls SiteConfig after every change in the site.
type cachedDocument struct {
	source    Document
	effective []byte
}

// siteFileNames are the names that installers give the file with the site's part, the one that counts first.
var siteFileNames = []string{"95_userdata.yaml", "90_custom.yaml", "site.yaml"}

// SiteConfig returns the file that configurations of the site replace, and what it has now without what belongs to this machine
// alone. The error says why there is no such file.
func (p *Planner) SiteConfig() (file string, text []byte, err error) { return p.readCurrent(false) }

// NodeConfig is SiteConfig for a text that this machine alone is to have.
func (p *Planner) NodeConfig() (text []byte, err error) {
	_, text, err = p.readCurrent(true)
	return text, err
}

func (p *Planner) readCurrent(nodeOnly bool) (file string, text []byte, err error) {
	state, err := p.Store.Read()
	if err != nil {
		return "", nil, err
	}
	file = cmp.Or(state.File, p.Current.Origin("p2p.network_token").File)
	if dir := filepath.Dir(file); filepath.Base(file) == MachineFile { // the state was damaged
		for _, name := range siteFileNames {
			if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
				file = filepath.Join(dir, name)
				break
			}
		}
	}
	if !strings.HasPrefix(file, p.Dir) || file == "" {
		return "", nil, fmt.Errorf("this machine has its token from %s, "+
			"and another configuration takes the place of a file in %s: write the token there",
			cmp.Or(file, "nowhere"), p.Dir)
	}
	if text, err = os.ReadFile(file); err != nil {
		return "", nil, fmt.Errorf("read this machine's configuration: %w", err)
	}
	last := p.last.Load()
	if last == nil || last.source.NodeOnly != nodeOnly || !bytes.Equal(last.source.Text, text) {
		last = &cachedDocument{source: Document{Text: text, NodeOnly: nodeOnly}}
		if last.effective, _, err = last.source.Effective(); err != nil {
			return file, nil, err
		}
		p.last.Store(last)
	}
	return file, bytes.Clone(last.effective), nil
}

// Plan returns what comes of a text, or why this machine cannot have it.
func (p *Planner) Plan(ctx context.Context, doc Document, master bool) (plan Plan, err error) {
	var current []byte
	if plan.File, current, err = p.readCurrent(doc.NodeOnly); err != nil {
		return plan, err
	}
	if plan.Text, _, err = doc.Effective(); err != nil {
		return plan, err
	}
	// What the machine had itself needs no signature: it is the way back.
	if err := p.Verify(doc); err != nil && !matchesFullOrWorkerPart(plan.Text, current) && !p.isPrevious(plan.Text, doc.NodeOnly) {
		return plan, err
	}
	overlay, local, err := Overlay(plan.File, plan.Text, doc.NodeOnly)
	if err != nil {
		return plan, err
	}
	plan.Local, plan.Text = local, overlay[plan.File]
	after, err := p.Load(ctx, overlay)
	if err != nil {
		return plan, err
	}
	if after.P2P.NetworkToken != p.Current.P2P.NetworkToken {
		return plan, fmt.Errorf("this machine would have another p2p.network_token than now: write it into %s",
			filepath.Join(filepath.Dir(plan.File), MachineFile))
	}
	plan.Changes = config.Diff(p.Current, after, master, p.HostOS)
	for _, change := range plan.Changes {
		if change.RejectReason != "" && !(change.SetByPolicy && p.MatchesPolicy(after)) {
			return plan, fmt.Errorf("%s: %s", change.Key, change.RejectReason)
		}
		plan.Restart = max(plan.Restart, change.Restart)
	}
	plan.Reconciles = !p.HostOS && !after.Stages().StageEqual(p.Current.Stages(), "reconcile")
	return plan, p.Preflight(ctx, after, master)
}

// isPrevious tells whether this machine had a text before the present one.
func (p *Planner) isPrevious(text []byte, nodeOnly bool) bool {
	state, err := p.Store.Read()
	if err != nil || state.Previous == nil {
		return false
	}
	previous, _, err := Document{Text: state.Previous, NodeOnly: nodeOnly}.Effective()
	return err == nil && matchesFullOrWorkerPart(text, previous)
}

// matchesFullOrWorkerPart reports whether text is full, or the worker part of full.
func matchesFullOrWorkerPart(text, full []byte) bool {
	if bytes.Equal(text, full) {
		return true
	}
	part, _, err := config.WorkerPart(documentName, full)
	return err == nil && bytes.Equal(text, part)
}

// LoadWith returns this machine's configuration as it would be with a text of its site, and changes nothing. It returns
// an error if the machine does not accept the text's signature, or if the result is invalid.
func (p *Planner) LoadWith(ctx context.Context, doc Document) (*config.Config, error) {
	file, _, err := p.SiteConfig()
	if err != nil {
		return nil, err
	}
	text, _, err := doc.Effective()
	if err != nil {
		return nil, err
	}
	if err := p.Verify(doc); err != nil && !p.isPrevious(text, false) {
		return nil, err
	}
	overlay, _, err := Overlay(file, text, false)
	if err != nil {
		return nil, err
	}
	return p.Load(ctx, overlay)
}

// Overlay returns this machine's files as they would be with a text in the place of one, and what has to come into
// [MachineFile], nil if nothing. A machine with a fixed name keeps it.
//
// With the first text that is all of the present one that belongs to this machine alone. Later it is what a person has given
// the machine since, as soon as a text of the site follows.
func Overlay(file string, text []byte, nodeOnly bool) (files map[string][]byte, local []byte, err error) {
	kept := filepath.Join(filepath.Dir(file), MachineFile)
	files = map[string][]byte{file: text}
	has, err := os.ReadFile(kept)
	if first := errors.Is(err, fs.ErrNotExist); first || (err == nil && !nodeOnly) {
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

// hostnamePattern finds a name in what belongs to one machine.
var hostnamePattern = regexp.MustCompile(`(?m)^hostname:`)
