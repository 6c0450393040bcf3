package fleet

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"unicode"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/roles"
)

// Directory is the desired state of a fleet, as it was when it was opened. It is untrusted input: only
// [Directory.Render] and [Directory.Enrol] decrypt anything. Its methods are safe for concurrent use, except for
// those that change the rows, the denials or the relays.
type Directory struct {
	config client.Config
	// files has the content of each file that Muster reads, and others the names of those nearby. Names are
	// slash-separated.
	files  map[string][]byte
	others []string

	inventory map[string]inventoryRow
	hasNewRow bool                // which is not written yet
	sites     map[string]api.Site // those with a row or a site file
	sources   map[string]*sourceFile
	denials   map[string]string // the name, which may be empty, by key
	// heldBack has the denials that contradict the pins. No command wrote them, so they are not sent to the relays.
	heldBack    map[string]bool
	checkLayout func() error
}

func newDirectory(cfg client.Config) *Directory {
	d := &Directory{
		config: cfg,
		files:  map[string][]byte{}, sites: map[string]api.Site{}, sources: map[string]*sourceFile{},
		denials: map[string]string{},
	}
	d.checkLayout = sync.OnceValue(d.findLayoutError)
	return d
}

// OpenDirectory reads cfg's fleet directory.
func OpenDirectory(cfg client.Config) (*Directory, error) {
	return open(cfg, isNearLayout)
}

// open reads the files and directories that visits selects.
func open(cfg client.Config, visits func(name string) bool) (*Directory, error) {
	d := newDirectory(cfg)
	err := fs.WalkDir(os.DirFS(cfg.SitesDir()), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case name == "." && errors.Is(err, fs.ErrNotExist): // before the first login
			return nil
		case err != nil, name == ".":
		case visits(name) && strings.ContainsFunc(name, unicode.IsControl): // it could forge lines of a CI job's log
			return fmt.Errorf("%q has a control character in its name", name)
		case entry.IsDir() && !visits(name+"/"):
			return fs.SkipDir
		case entry.IsDir(), !visits(name):
		case isRead(name):
			d.files[name], err = cfg.ReadFile(name)
		case slices.Contains(layoutDirs, name): // a link to a directory, which the walk does not follow
			_, err = cfg.Path(name)
		default:
			d.others = append(d.others, name)
		}
		return err
	})
	if err == nil {
		err = d.parse()
	}
	if err != nil {
		return nil, api.UsageError(fmt.Errorf("read the fleet directory: %w", err))
	}
	return d, nil
}

// parse parses all files but the cloud-configs and the tokens, which are parsed on first use.
func (d *Directory) parse() (err error) {
	if text, exists := d.files[InventoryFile]; exists {
		if d.inventory, err = parseInventory(text); err != nil {
			return fmt.Errorf("%s: %w", InventoryFile, err)
		}
	}
	for name, row := range d.inventory {
		d.sites[name] = row.site(name)
	}
	for _, name := range slices.Sorted(maps.Keys(d.files)) {
		if isSource(name) {
			d.sources[name] = &sourceFile{name: name, text: d.files[name]}
		} else if path.Dir(name) == client.PinsDir {
			if err := d.parseSiteFile(name); err != nil {
				return fmt.Errorf("%q: %w", name, err)
			}
		}
	}
	return d.parseDenyFile()
}

func (d *Directory) parseSiteFile(name string) error {
	site, err := api.ParseSite(d.files[name])
	if err != nil {
		return err
	}
	site.Name = strings.TrimSuffix(path.Base(name), recordSuffix)
	if !roles.IsLabel(site.Name) {
		return errors.New("the file is not named after a site")
	}
	site.Labels = d.inventory[site.Name].labels
	d.sites[site.Name] = site
	return nil
}

// Sites returns the sites that have a row or a site file, sorted by name. A site whose row was deleted may still be
// running, so it stays visible until it is removed.
func (d *Directory) Sites() (all []api.Site) {
	for _, name := range slices.Sorted(maps.Keys(d.sites)) {
		all = append(all, d.sites[name])
	}
	return all
}

const reasonNotAdded = "The site is only a row of " + InventoryFile + ". Run `muster fleet add`."

func hasSiteFile(site api.Site) bool { return site.ID != "" || site.Key != "" }

func (d *Directory) isListed(site string) bool {
	_, hasRow := d.inventory[site]
	return hasRow
}

// Path returns the path of a file in the directory, for a message.
func (d *Directory) Path(name string) string {
	return filepath.Join(d.config.SitesDir(), filepath.FromSlash(name))
}

// EditedSince returns the hand-edited files that differ from those of old. It ignores line endings, which Git may
// convert.
func (d *Directory) EditedSince(old *Directory) []string {
	return slices.DeleteFunc(d.changedSince(old), func(name string) bool { return !isHandEdited(name) })
}

func (d *Directory) changedSince(old *Directory) []string {
	return slices.DeleteFunc(keysOf(old.files, d.files), func(name string) bool {
		return isSameText(old.files[name], d.files[name])
	})
}

func isSameText(a, b []byte) bool {
	withLF := func(text []byte) []byte { return bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n")) }
	return bytes.Equal(withLF(a), withLF(b))
}

// keysOf returns the keys that either map has, sorted.
func keysOf[V any](a, b map[string]V) []string {
	keys := slices.AppendSeq(slices.Collect(maps.Keys(a)), maps.Keys(b))
	slices.Sort(keys)
	return slices.Compact(keys)
}

// IsInside reports whether path is dir or below it, as it is written or after its symbolic links are resolved.
func IsInside(path, dir string) bool {
	path, _ = filepath.Abs(path) // on failure, Rel fails too
	dir, _ = filepath.Abs(dir)
	isBelow := func(path, dir string) bool {
		relative, err := filepath.Rel(dir, path)
		return err == nil && filepath.IsLocal(relative)
	}
	return isBelow(path, dir) || isBelow(resolveLinks(path), resolveLinks(dir))
}

// resolveLinks resolves the symbolic links in the part of a path that exists.
func resolveLinks(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(resolveLinks(parent), filepath.Base(path))
	}
	return path
}
