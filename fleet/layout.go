package fleet

import (
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/client"
)

// The hand-edited files of a fleet directory. Each cloud-config has one of the suffixes.
const (
	// InventoryFile has the name and the labels of each site.
	InventoryFile = client.InventoryFile
	baseName      = "base"
	baseFile      = baseName + plainSuffix
	labelsDir     = "labels" // KEY=VALUE
	sitesDir      = "sites"  // NAME

	plainSuffix, sopsSuffix = ".yaml", ".sops.yaml"
)

// The files that Muster writes, besides those in [client.PinsDir].
const (
	tokensDir    = "tokens"   // NAME
	relaysDir    = "relays"   // NAME
	recoveryDir  = "recovery" // NAME
	recordSuffix = ".json"
	// DenyFile records the keys of former users, revoked nodes and removed sites.
	DenyFile = "deny.txt"
)

var layoutDirs = []string{labelsDir, sitesDir, client.PinsDir, tokensDir, relaysDir, recoveryDir}

func topOf(name string) string {
	top, _, _ := strings.Cut(name, "/")
	return top
}

// isSource reports whether a file is the base file or an overlay.
func isSource(name string) bool {
	if top := topOf(name); top == labelsDir || top == sitesDir {
		return path.Ext(name) == plainSuffix
	}
	return name == baseFile || name == baseName+sopsSuffix
}

func isHandEdited(name string) bool { return name == InventoryFile || isSource(name) }

// isRead reports whether a file is part of the layout.
func isRead(name string) bool {
	if slices.Contains([]string{client.PinsDir, tokensDir, relaysDir, recoveryDir}, path.Dir(name)) {
		return path.Ext(name) == recordSuffix
	}
	return name == InventoryFile || name == DenyFile || isSource(name)
}

// describesSites reports whether [Select] needs a file, or a directory, whose name ends in a slash.
func describesSites(name string) bool {
	return name == InventoryFile || (topOf(name) == client.PinsDir && !isHidden(name))
}

// isNearLayout reports whether a file may be meant for Muster, or whether a directory, whose name ends in a slash, may
// hold such a file.
func isNearLayout(name string) bool {
	top := topOf(name)
	isKnownPlace := top == name || slices.Contains(layoutDirs, top) || resemblesOverlayDir(top)
	return isKnownPlace && !isHidden(name)
}

// isHidden reports whether a file belongs to Git, SOPS or an editor.
func isHidden(name string) bool {
	return strings.Contains("/"+name, "/.") || strings.HasSuffix(name, "~") || strings.HasSuffix(name, "#")
}

func resemblesOverlayDir(dir string) bool {
	plural := strings.TrimSuffix(strings.ToLower(dir), "s") + "s"
	return plural == labelsDir || plural == sitesDir
}

// resemblesSource reports whether a user would expect Muster to read a file that it does not.
func (d *Directory) resemblesSource(name string) bool {
	stem, extensions, _ := strings.Cut(strings.ToLower(path.Base(name)), ".")
	if top := topOf(name); top == labelsDir || top == sitesDir {
		return stem != "readme" && path.Ext(name) != ".md"
	}
	has := func(extension string) bool { return strings.Contains("."+extensions+".", "."+extension+".") }
	isYAML := has("yaml") || has("yml")
	isNamedLikeSource := stem == baseName || d.isListed(stem) || strings.Contains(name, "=")
	return has("sops") || (isYAML && isNamedLikeSource)
}

// HasBase reports whether there is a base file. Otherwise the directory has only site files.
func (d *Directory) HasBase() bool { return len(d.existing(baseName)) > 0 }

// existing returns the files with this name and either suffix.
func (d *Directory) existing(name string) []string {
	isAbsent := func(file string) bool { return d.sources[file] == nil }
	return slices.DeleteFunc([]string{name + plainSuffix, name + sopsSuffix}, isAbsent)
}

// levels returns a site's files: the base, the overlays of its labels, and its own overlay.
func (d *Directory) levels(site string) [][]string {
	var byLabel []string
	labels := d.inventory[site].labels
	for _, key := range slices.Sorted(maps.Keys(labels)) {
		byLabel = append(byLabel, d.existing(labelsDir+"/"+key+"="+labels[key])...)
	}
	return [][]string{d.existing(baseName), byLabel, d.existing(sitesDir + "/" + site)}
}

// findLayoutError looks for the traces of a typo or of half a rename. Ignoring them would remove settings, such as a
// payment key, from a running site.
func (d *Directory) findLayoutError() error {
	if i := slices.IndexFunc(d.others, d.resemblesSource); i >= 0 {
		return fmt.Errorf("%q looks like an overlay, but would not be read. Name it base.yaml, labels/KEY=VALUE.yaml or "+
			"sites/NAME.yaml, with %s if it is encrypted, or remove it", d.others[i], sopsSuffix)
	}
	switch {
	case !d.HasBase():
		return d.missingBaseError()
	case d.inventory == nil:
		return fmt.Errorf(`there is no %s. Create it with a header such as "name,ring", and one row for each site`,
			d.Path(InventoryFile))
	}
	for _, site := range d.Sites() {
		if !d.isListed(site.Name) {
			return fmt.Errorf("site %s has no row in %s. Add the row, or run `muster fleet rename %[1]s NEW` or "+
				"`muster fleet remove %[1]s`", site.Name, InventoryFile)
		}
	}
	unused := maps.Clone(d.sources)
	maps.DeleteFunc(unused, func(name string, _ *sourceFile) bool { return path.Dir(name) == "." })
	for site := range d.inventory {
		for _, name := range slices.Concat(d.levels(site)...) {
			delete(unused, name)
		}
	}
	if len(unused) > 0 {
		return fmt.Errorf("%q applies to no site in %s. Correct its name or the site's row, or remove it",
			slices.Sorted(maps.Keys(unused))[0], InventoryFile)
	}
	return nil
}

func (d *Directory) missingBaseError() error {
	return fmt.Errorf("there is no %s. Run `muster fleet init`, or set $%s to the fleet's directory",
		d.Path(baseFile), client.SitesEnv)
}
