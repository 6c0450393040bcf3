package fleet

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/remote"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/durable"
)

// The names in a fleet directory, besides the site files. Each cloud-config has one of the suffixes.
const (
	baseName  = "base"
	labelsDir = "labels" // KEY=VALUE
	sitesDir  = "sites"  // NAME
	tokensDir = "tokens" // NAME.json
	// DenyFile lists the keys of former users, for `muster relay --deny-file`.
	DenyFile = "deny.txt"

	plainSuffix, sopsSuffix = ".yaml", ".sops.yaml"
)

// maxFileSize limits a file of the directory, in bytes.
const maxFileSize = 1 << 20

// Checker validates a site's cloud-config. name is for its messages.
type Checker func(name string, text []byte) error

// Directory is the desired state of a fleet: the files next to its site files. It reads and decrypts each cloud-config
// at most once. Its methods are safe for concurrent use, except for [Directory.Deny].
type Directory struct {
	config remote.Config
	check  Checker
	files  map[string]*sourceFile // by slash-separated path
	denied []deniedKey
}

// sourceFile is the base file or an overlay.
type sourceFile struct {
	once        sync.Once
	root        *tree.Node // without dotted keys
	isEncrypted bool
	err         error
}

// OpenDirectory lists the cloud-configs in the directory of cfg's site files, and reads the deny list. check may be
// nil.
func OpenDirectory(cfg remote.Config, check Checker) (*Directory, error) {
	d := &Directory{config: cfg, check: check, files: map[string]*sourceFile{}}
	err := fs.WalkDir(os.DirFS(cfg.SitesDir()), ".", func(name string, entry fs.DirEntry, err error) error {
		top, _, _ := strings.Cut(name, "/")
		isSource := top == labelsDir || top == sitesDir || strings.HasPrefix(top, baseName+".")
		switch {
		case err != nil, name == ".":
			return err
		case isSource && !strings.HasPrefix(entry.Name(), "."):
			return d.addFile(name, entry)
		case entry.IsDir():
			return fs.SkipDir
		}
		return nil
	})
	if err == nil || errors.Is(err, fs.ErrNotExist) { // it does not exist before the first login
		err = d.readDenyFile()
	}
	if err != nil {
		return nil, api.UsageError(fmt.Errorf("read %s: %w", cfg.SitesDir(), err))
	}
	return d, nil
}

// addFile fails for an entry that a user would expect to be read. Ignoring it would remove its settings from the sites.
func (d *Directory) addFile(name string, entry fs.DirEntry) error {
	switch {
	case path.Ext(name) == plainSuffix:
		d.files[name] = &sourceFile{}
	case path.Ext(name) == ".yml":
		return fmt.Errorf("%s must end in %s", name, plainSuffix)
	case entry.Type() == fs.ModeSymlink:
		return fmt.Errorf("%s is a symbolic link; only files may be linked", name)
	}
	return nil
}

// Path returns the path of a file in the directory.
func (d *Directory) Path(name string) string {
	return filepath.Join(d.config.SitesDir(), filepath.FromSlash(name))
}

// HasBase reports whether there is a base file. Otherwise the directory has only site files.
func (d *Directory) HasBase() bool { return len(d.existing(baseName)) > 0 }

// existing returns the files with this name and either suffix.
func (d *Directory) existing(name string) []string {
	isAbsent := func(file string) bool { return d.files[file] == nil }
	return slices.DeleteFunc([]string{name + plainSuffix, name + sopsSuffix}, isAbsent)
}

// levels returns a site's files: the base, the overlays of its labels, and its own overlay.
func (d *Directory) levels(site api.Site) [][]string {
	var byLabel []string
	for _, key := range slices.Sorted(maps.Keys(site.Labels)) {
		byLabel = append(byLabel, d.existing(labelsDir+"/"+key+"="+site.Labels[key])...)
	}
	return [][]string{d.existing(baseName), byLabel, d.existing(sitesDir + "/" + site.Name)}
}

// Unused returns the cloud-configs that apply to none of the sites, probably because of a typo.
func (d *Directory) Unused(sites []api.Site) []string {
	unused := maps.Clone(d.files)
	for _, site := range sites {
		for _, name := range slices.Concat(d.levels(site)...) {
			delete(unused, name)
		}
	}
	return slices.Sorted(maps.Keys(unused))
}

func (d *Directory) load(ctx context.Context, name string) (*sourceFile, error) {
	f := d.files[name]
	f.once.Do(func() { f.err = f.read(ctx, name, d.Path(name)) })
	return f, f.err
}

func (f *sourceFile) read(ctx context.Context, name, path string) error {
	text, err := durable.ReadFileLimit(path, maxFileSize)
	if err != nil {
		return err
	}
	if f.root, err = parseSource(name, text); err != nil {
		return err
	}
	switch f.isEncrypted = f.root.Get("sops") != nil; {
	case !f.isEncrypted && strings.HasSuffix(name, sopsSuffix):
		return fmt.Errorf("%s is not encrypted. Run `sops encrypt --in-place` on it before you commit it", name)
	case !f.isEncrypted:
		return nil
	}
	if text, err = decrypt(ctx, path); err != nil {
		return fmt.Errorf("decrypt %s: %w", name, err)
	}
	f.root, err = parseSource(name, text)
	return err
}

// parseSource parses a base file or an overlay. It needs no header, because SOPS encrypts comments.
func parseSource(name string, text []byte) (*tree.Node, error) {
	var r tree.Report
	root := expandDots(tree.Read(name, text, &r), nil, &r)
	switch token := root.Get("p2p").Get("network_token"); {
	case root.IsNull():
		root = &tree.Node{Kind: tree.Map}
	case root.Kind != tree.Map:
		r.Errorf(root.Origin, "", `the file must be a map of blocks such as "p2p:", got %s`, root.TypeName())
	case token != nil:
		r.Errorf(token.Origin, "p2p.network_token", "remove this key, because each site gets its own token")
	}
	return root, r.Err()
}

// decrypt runs the user's sops, which knows the user's keys. The plain text comes through a pipe.
func decrypt(ctx context.Context, file string) ([]byte, error) {
	file, err := filepath.Abs(file) // never a flag
	if err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "sops", "--decrypt", "--input-type", "yaml", "--output-type", "yaml", file)
	cmd.Stderr = &stderr
	text, err := cmd.Output()
	switch {
	case errors.Is(err, exec.ErrNotFound):
		return nil, errors.New("the file is encrypted with SOPS, but sops is not in PATH")
	case err != nil:
		message := Shorten(strings.Join(strings.Fields(stderr.String()), " "))
		return nil, cmp.Or(ctx.Err(), fmt.Errorf("sops: %w: %s", err, message))
	}
	return text, nil
}
