package config

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
)

// DefaultDirs are the configuration directories, in ascending order of precedence.
var DefaultDirs = []string{"/oem", "/usr/local/cloud-config", "/etc/muster"}

// CmdlineFile holds the kernel command line.
const CmdlineFile = "/proc/cmdline"

// maxFiles limits the files in one directory, so that a large tree mounted by mistake cannot hang the boot.
const maxFiles = 1000

// Sources lists where a configuration comes from. In ascending order of precedence: Dirs (each sorted by path), Files,
// Inline, the kernel command line, and the remote configuration.
type Sources struct {
	Dirs    []string
	Files   []string // named by the user; each must exist and be valid
	Cmdline string   // file that holds the kernel command line; empty: none

	Fetcher Fetcher // nil: use the cached copy of config_url, with a warning
	Cache   Cache   // nil: no caching

	// Machine supplies the data for templates in hostname and config_url. The default is template.LocalMachine.
	Machine func() template.Machine

	// Trust installs the CAs of ca_certs.trusted before anything is fetched. If it is nil, the system's CAs apply. The
	// argument before is true until every remote configuration has been fetched. Trust must then keep the CAs that are
	// already installed, because a remote configuration may still list them.
	Trust func(certificates []string, before bool) error

	CheckToken TokenChecker

	Inline []byte // an in-memory configuration; nil: none

	// Overlay overrides the content of files by path, to preview a change without writing it. A path under Dirs need
	// not exist yet. A nil value hides the file.
	Overlay map[string][]byte
}

// Load reads, merges and decodes the sources. It returns an *InvalidError for an invalid configuration. Any other error
// comes from the file system or from ctx.
func Load(ctx context.Context, src Sources) (*Config, []Warning, error) {
	l := loader{src: src}
	merged, err := l.mergeLocal()
	if err != nil {
		return nil, l.Warnings(), fmt.Errorf("load configuration: %w", err)
	}
	if err := l.Err(); err != nil {
		return nil, l.Warnings(), err
	}
	l.installCACerts(merged, true)
	merged, good := l.mergeRemote(ctx, merged)
	l.installCACerts(merged, l.incomplete)
	if err := ctx.Err(); err != nil {
		return nil, l.Warnings(), fmt.Errorf("load configuration: %w", err)
	}

	d := decoder{Report: l.Report, config: defaults(), checkToken: src.CheckToken}
	d.config.stages.CloudInit, d.config.stages.Machine = l.cloudInit, src.machine()
	d.config.stages.Incomplete = l.skipped || l.incomplete
	d.decode(merged)
	if len(d.Problems) == 0 {
		d.applyRules()
	}
	if err := d.Err(); err != nil {
		if c, warnings := loadLastGood(ctx, src, merged, err); c != nil {
			return c, warnings, nil
		}
		if invalid, ok := errors.AsType[*InvalidError](err); ok {
			invalid.Remote = len(good) > 0
		}
		return nil, d.Warnings(), err
	}
	d.config.incomplete = l.incomplete
	for _, r := range good {
		if err := src.Cache.Put(r.url, r.data); err != nil {
			d.Warnf(r.origin, "config_url", "cannot cache the remote configuration for the next boot: %v", err)
		}
	}
	return d.config, d.Warnings(), nil
}

// LoadStages loads only the stages, ignoring other errors: a typo under p2p must not lock out the users who can fix it.
// It skips files that are not valid YAML, and all stages of a file with an invalid stage. Remote configurations come
// from the cache. If a directory is unreadable, it loads only the first one, which belongs to the image.
func LoadStages(src Sources) (*stagespec.Stages, error) {
	src.Fetcher = nil
	l := loader{src: src, stagesOnly: true}
	merged, err := l.mergeLocal()
	if err == nil {
		merged, _ = l.mergeRemote(context.Background(), merged)
	}
	stages := &stagespec.Stages{
		Root: merged, CloudInit: l.cloudInit, Machine: src.machine(),
		Unreadable: l.unreadable, Incomplete: l.skipped || l.incomplete,
	}
	if err == nil {
		_, err = stages.Steps()
	}
	switch {
	case err != nil && len(src.Dirs) > 1:
		stages, err = LoadStages(Sources{Dirs: src.Dirs[:1]})
		if err == nil {
			stages.Unreadable = true
		}
		return stages, err
	case err != nil:
		return nil, fmt.Errorf("load stages: %w", err)
	}
	return stages, nil
}

// CheckDir returns an error if a file in dir is invalid or cannot be read, so that [LoadStages] may skip its stages.
func CheckDir(dir string) error {
	l := loader{src: Sources{Dirs: []string{dir}}}
	if _, err := l.mergeLocal(); err != nil {
		return err
	}
	if err := l.Err(); err != nil || !l.skipped {
		return err
	}
	return &InvalidError{Problems: l.Warnings()}
}

const keyTrustConfigDrive = "install.trust_config_drive"

// TrustsConfigDrive reports whether a machine with these sources takes a whole cloud-config from a config drive: it has
// no token, or allows it. The sources may be invalid. A file that cannot be read may hold a token.
func TrustsConfigDrive(src Sources) bool {
	own, err := LoadStages(src)
	if err != nil || own.Unreadable {
		return false
	}
	allowedBy, _ := findMark(own.Root, keyTrustConfigDrive)
	return allowedBy != "" || own.Root.Get("p2p").Get("network_token").IsBlank()
}

func (src Sources) machine() func() template.Machine {
	if src.Machine != nil {
		return src.Machine
	}
	return template.LocalMachine
}

// loadLastGood loads the configuration with the cached remote configuration, after the freshly fetched one made the
// result invalid. It returns nil if that fails too.
func loadLastGood(ctx context.Context, src Sources, refused *tree.Node, cause error) (*Config, []Warning) {
	url := refused.Get("config_url")
	if src.Fetcher == nil || url == nil {
		return nil, nil
	}
	src.Fetcher = nil
	c, warnings, err := Load(ctx, src)
	if err != nil || c.incomplete {
		return nil, nil
	}
	if invalid, ok := errors.AsType[*InvalidError](cause); ok {
		cause = errors.New(invalid.Problems[0].String())
	}
	return c, append(warnings,
		Warning{Origin: url.Origin, Key: "config_url", Text: "the current remote configuration " +
			"is invalid: " + cause.Error()})
}

// loader holds the state of one Load.
type loader struct {
	tree.Report
	src        Sources
	incomplete bool // a remote configuration is missing
	cloudInit  []*tree.Node
	stagesOnly bool
	unreadable bool // a file is not valid YAML
	skipped    bool // a file, or its stages, were skipped
}

// merge merges a file over the earlier ones, and records its cloud-init keys separately.
func (l *loader) merge(merged, file *tree.Node) *tree.Node {
	if l.stagesOnly && file != nil {
		if _, err := (stagespec.Stages{Root: file}).Steps(); err != nil {
			file.Set("stages", file.Origin, &tree.Node{Kind: tree.Null, Origin: file.Origin})
			l.skipped = true
		}
	}
	if file != nil {
		if cloudInit := stagespec.ExtractCloudInit(file); cloudInit != nil {
			l.cloudInit = append(l.cloudInit, cloudInit)
		}
	}
	dropEmptyStages(file)
	return tree.Merge(merged, file)
}

// dropEmptyStages removes the stages whose steps are all commented out. Such a null would replace the steps of the
// earlier files, including the health check of the OS image.
func dropEmptyStages(file *tree.Node) {
	stages := file.Get("stages")
	if !stages.Is(tree.Map) {
		return
	}
	for _, e := range stages.Entries {
		if e.Value.IsNull() {
			*stages = *stages.Without(e.Key)
		}
	}
}

// mergeLocal merges the directories, the files and the kernel command line. It returns only I/O errors.
func (l *loader) mergeLocal() (*tree.Node, error) {
	merged := &tree.Node{Kind: tree.Map}
	for _, dir := range l.src.Dirs {
		files, err := l.listDir(dir)
		if err != nil {
			return nil, err
		}
		if len(files) == 0 && dir == DefaultDirs[0] && !isMountPoint(dir) {
			l.skipped = true
		}
		for _, file := range files {
			data, err := l.read(file)
			if err != nil {
				return nil, err
			}
			if len(data) <= MaxSize && !HasHeader(data) {
				stages, more := parseStagesOnly(file, data)
				l.skipped = l.skipped || stages == nil || more
				switch {
				case stages == nil:
					l.Warnf(Origin{File: file}, "", "file ignored: %s", checkHeader(data))
					continue
				case more:
					l.Warnf(Origin{File: file}, "", "only the stages in this file are applied: %s", checkHeader(data))
				}
				merged = l.merge(merged, l.validate(stages))
				continue
			}
			if tree.IsEmpty(data) {
				l.Warnf(Origin{File: file}, "", "the file contains only a header")
				continue
			}
			merged = l.merge(merged, l.parseFile(file, data))
		}
	}
	for _, file := range l.src.Files {
		data, err := l.read(file)
		if err != nil {
			return nil, err
		}
		merged = l.merge(merged, l.parseFile(file, data))
	}
	if l.src.Inline != nil {
		merged = l.merge(merged, l.parseFile("configuration", l.src.Inline))
	}
	if l.src.Cmdline != "" {
		data, err := readFile(l.src.Cmdline)
		if err != nil {
			return nil, err
		}
		merged = l.merge(merged, l.validate(parseCmdline(l.src.Cmdline, string(data), &l.Report)))
	}
	return merged, nil
}

// parseStagesOnly returns the stages of a file without a header, which yip also runs, or nil if there are none. more
// reports whether the file has other configuration keys.
func parseStagesOnly(name string, data []byte) (_ *tree.Node, more bool) {
	root := parseBody(name, data, new(tree.Report))
	stages := root.Get("stages")
	if stages == nil {
		return nil, false
	}
	more = slices.ContainsFunc(root.Entries, func(e tree.Entry) bool {
		return keyTree.children[e.Key] != nil || slices.Contains(stagespec.CloudInitKeys, e.Key)
	})
	stagesOnly := &tree.Node{Kind: tree.Map, Origin: root.Origin}
	stagesOnly.Set("stages", stages.Origin, stages)
	return stagesOnly, more
}

// parseFile parses and validates one file in isolation, so that a later file cannot mask its errors. It returns nil if
// the file is rejected.
func (l *loader) parseFile(name string, data []byte) *tree.Node {
	root := parse(name, data, &l.Report)
	l.unreadable = l.unreadable || root == nil
	return l.validate(root)
}

func (l *loader) validate(root *tree.Node) *tree.Node {
	if root == nil {
		return nil
	}
	d := decoder{config: defaults(), checkToken: l.src.CheckToken}
	d.decode(root)
	l.MergeErrors(d.Report)
	return root // warnings come from decoding the merged tree, which omits overridden values
}

// listDir returns the YAML files under dir, sorted by path. It warns about configuration files with another extension.
func (l *loader) listDir(dir string) ([]string, error) {
	var files []string
	root := dir + "/" // dir may be a symlink
	err := filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err != nil:
			return err
		case strings.HasPrefix(e.Name(), ".") && path != root:
			if e.IsDir() {
				return filepath.SkipDir
			}
			return nil
		case e.IsDir():
			return nil
		}
		info, err := os.Stat(path) // follows symlinks
		if err != nil || !info.Mode().IsRegular() {
			return nil //nolint:nilerr // a link that leads nowhere holds no configuration
		}
		if ext := filepath.Ext(path); ext != ".yaml" && ext != ".yml" {
			if fileHasHeader(path) {
				l.Warnf(Origin{File: path}, "", "file ignored: its name does not end in .yaml or .yml")
			}
			return nil
		}
		if files = append(files, path); len(files) > maxFiles {
			return fmt.Errorf("%s: more than %d files", dir, maxFiles)
		}
		return nil
	})
	return l.applyOverlay(dir, files), err
}

// applyOverlay adds the overlay's new files under dir to files, and removes the hidden ones.
func (l *loader) applyOverlay(dir string, files []string) []string {
	for path, text := range l.src.Overlay {
		i := slices.Index(files, path)
		switch {
		case text == nil && i >= 0:
			files = slices.Delete(files, i, i+1)
		case text != nil && i < 0 && strings.HasPrefix(path, filepath.Clean(dir)+"/"):
			files = append(files, path)
		}
	}
	slices.SortFunc(files, func(a, b string) int { // in the order of WalkDir
		return slices.Compare(strings.Split(a, "/"), strings.Split(b, "/"))
	})
	return files
}

// read is like readFile, but applies the overlay.
func (l *loader) read(path string) ([]byte, error) {
	text, ok := l.src.Overlay[path]
	switch {
	case !ok:
		return readFile(path)
	case text == nil:
		return nil, &fs.PathError{Op: "open", Path: path, Err: fs.ErrNotExist}
	}
	return text, nil
}

func fileHasHeader(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close() // read-only
	start := make([]byte, 64)
	n, _ := io.ReadFull(f, start) // a short read is fine
	return HasHeader(start[:n])
}

// readFile reads at most one byte more than MaxSize, so that parse can detect an oversized file.
func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close() // read-only
	data, err := io.ReadAll(io.LimitReader(f, MaxSize+1))
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", path, err)
	}
	return data, nil
}
