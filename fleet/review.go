package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/config/tree"
)

// SiteDiff is an element of the output of `muster fleet diff -o json`.
type SiteDiff struct {
	// Name is empty for the result of [Directory.FilesChangedSince].
	Name    string   `json:"site"`
	Changes []Change `json:"changes,omitempty"`
	// The other fields are empty in a comparison with a Git revision.
	Status Status   `json:"status,omitempty"`
	Reason string   `json:"reason,omitempty"`
	Drift  []string `json:"drift,omitempty"`
}

// ChangesSince returns the sites that differ from an earlier state of the directory, sorted by name. desired is from
// [Directory.Stored]. Removed sites are always included.
func (d *Directory) ChangesSince(old *Directory, desired []Desired) []SiteDiff {
	all := []SiteDiff{}
	removed := slices.DeleteFunc(old.Sites(), func(s api.Site) bool { return d.isListed(s.Name) })
	denials := diffSets(DenyFile, old.deniedLines(), d.deniedLines(), "decides who is locked out")
	relays := diffSets(relaysDir, old.relayLines(), d.relayLines(), "decides who controls a relay")
	isInUse := d.ciphertextInUse(old)
	for _, after := range desired {
		site := after.Site
		former, existed := old.sites[site.Name]
		isSameSite := func(s api.Site) bool { return hasSiteFile(s) && s.ID == site.ID && s.Key == site.Key }
		if i := slices.IndexFunc(removed, isSameSite); i >= 0 && !existed {
			former = removed[i]
			removed = slices.Delete(removed, i, i+1)
		}
		recipients := diffSets("sops", old.recipients(former.Name), d.recipients(site.Name), "decides who can decrypt")
		disks := diffSets(recoveryDir, old.recoveryLines(former.Name), d.recoveryLines(site.Name), "unlocks a disk")
		changes := slices.Concat(diffRows(former, site), diffPins(former, site), denials, relays, recipients, disks)
		changes = append(changes, diffWithCopies(old.earlier(former.Name), after, isInUse)...)
		if len(changes) > 0 {
			all = append(all, SiteDiff{Name: site.Name, Changes: changes})
		}
	}
	for _, site := range removed {
		all = append(all, SiteDiff{Name: site.Name, Changes: []Change{
			{Path: InventoryFile, Old: site.Name, Caution: "the site is no longer managed, but this erases nothing"},
		}})
	}
	slices.SortFunc(all, func(a, b SiteDiff) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// FilesChangedSince returns a change for each file that differs from a Git revision, whether or not Muster reads it, and
// for each line of the SOPS rules. It includes the files that it cannot compare, such as links.
func (d *Directory) FilesChangedSince(ctx context.Context, revision string) (all []Change, _ error) {
	dir := d.Path("")
	old, readErr := readRevision(ctx, dir, revision, func(string) bool { return true })
	_, prefix, _ := findRepository(dir) // readErr has its error
	listed, listErr := git(ctx, dir, nil, "ls-files", "-z", "--cached", "--others", "--exclude-standard", "./"+prefix)
	if err := cmp.Or(readErr, listErr); err != nil {
		return nil, err
	}
	present := maps.Clone(d.files) // Git may ignore some of them
	for name := range strings.FieldsFuncSeq(string(listed), func(r rune) bool { return r == 0 }) {
		present[strings.TrimPrefix(name, prefix)] = nil
	}
	for _, name := range keysOf(old, present) {
		c := Change{Path: quoteUnless(plainValue, name)}
		before, existed := old[name]
		if existed {
			c.Old = fmt.Sprint(len(before), " bytes")
		}
		text, err := d.config.ReadFile(name)
		switch {
		case err == nil && existed && isSameText(before, text), errors.Is(err, fs.ErrNotExist) && !existed:
			continue
		case err == nil:
			c.New = fmt.Sprint(len(text), " bytes")
		case !errors.Is(err, fs.ErrNotExist):
			c.New = "cannot be compared"
		}
		if !isRead(name) || isHidden(name) {
			c.Caution = "not checked by Muster: read the file"
		}
		all = append(all, c)
		if name == sopsRulesFile {
			all = append(all, diffSets(name, quotedLines(before), quotedLines(text), "decides who can decrypt")...)
		}
	}
	return all, nil
}

func quotedLines(text []byte) (lines []string) {
	for line := range strings.Lines(string(text)) {
		lines = append(lines, strconv.Quote(strings.TrimSpace(line)))
	}
	return lines
}

// ciphertextInUse returns the encrypted values that old had, or that several files of d have.
func (d *Directory) ciphertextInUse(old *Directory) map[string]bool {
	isInUse := map[string]bool{}
	for _, dir := range []*Directory{d, old} {
		for _, f := range dir.sources {
			root, _ := f.stored() // a malformed file has none
			for text := range ciphertextOf(root) {
				_, isRepeated := isInUse[text]
				isInUse[text] = isRepeated || dir == old
			}
		}
	}
	return isInUse
}

func ciphertextOf(root *tree.Node) map[string]bool {
	all := map[string]bool{}
	for n := range root.All() {
		if n.IsCiphertext() {
			// The nonce identifies it. Its spelling does not, because base64 ignores line breaks and the last bits.
			_, nonce, _ := strings.Cut(strings.Join(strings.Fields(n.Text), ""), ",iv:")
			all[cmp.Or(fmt.Sprintf("%.32s", nonce), n.Text)] = true
		}
	}
	return all
}

// diffWithCopies is like [Diff], but marks the existing secrets that a site gains. SOPS does not bind a file to its name,
// so a copy of another site's overlay would look like a rotation.
func diffWithCopies(before, after Desired, isInUse map[string]bool) []Change {
	changes := Diff(before, after)
	values := leaves(after.root)
	had := ciphertextOf(before.root)
	for i, c := range changes {
		for text := range ciphertextOf(values[c.Path].Node) {
			if c.New != "" && isInUse[text] && !had[text] {
				changes[i].addCaution("gives the site a secret of other sites")
				break
			}
		}
	}
	return changes
}

// earlier returns a site's stored state in a directory from [Directory.At]. It has no settings if the site was not
// listed, or one of its files was malformed.
func (d *Directory) earlier(site string) Desired {
	if !d.isListed(site) {
		return Desired{}
	}
	desired, _ := d.merge(d.sites[site], (*sourceFile).stored)
	return desired
}

// recipients returns those of any of a site's files.
func (d *Directory) recipients(site string) (all []string) {
	for _, name := range slices.Concat(d.levels(site)...) {
		all = append(all, d.sources[name].recipients()...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (d *Directory) deniedLines() (lines []string) {
	for _, key := range slices.Sorted(maps.Keys(d.denials)) {
		lines = append(lines, key+" "+d.denials[key])
	}
	return lines
}

func diffRows(before, after api.Site) (all []Change) {
	if before.Name != after.Name {
		all = append(all, Change{Path: InventoryFile, Old: before.Name, New: after.Name})
	}
	for _, key := range keysOf(before.Labels, after.Labels) {
		if before.Labels[key] != after.Labels[key] {
			all = append(all, Change{Path: "label " + key, Old: before.Labels[key], New: after.Labels[key]})
		}
	}
	return all
}

// diffPins compares what two site files trust. It omits the nodes' addresses, which are only hints.
func diffPins(before, after api.Site) []Change {
	trusted := func(s api.Site) (lines []string) {
		add := func(kind string, values ...string) {
			for _, value := range values {
				if value != "" {
					lines = append(lines, kind+" "+quoteUnless(plainValue, value))
				}
			}
		}
		add("site", s.ID)
		if s.Generation > 0 {
			add("generation", fmt.Sprint(s.Generation))
		}
		for _, m := range s.Members {
			if m.Master {
				add("master", m.ID+"/"+m.Hostname)
			} else {
				add("worker", m.ID+"/"+m.Hostname)
			}
		}
		add("permanently revoked", s.Revoked...)
		add("relay", s.Relays...)
		add("token key", s.Key)
		add("former token key", s.FormerKeys...)
		return lines
	}
	return diffSets(client.PinsDir, trusted(before), trusted(after), "decides who gets the site's secrets")
}

func diffSets(path string, before, after []string, caution string) (all []Change) {
	for _, line := range before {
		if !slices.Contains(after, line) {
			all = append(all, Change{Path: path, Old: Shorten(line), Caution: caution})
		}
	}
	for _, line := range after {
		if !slices.Contains(before, line) {
			all = append(all, Change{Path: path, New: Shorten(line), Caution: caution})
		}
	}
	return all
}

// preview collects the lines that describe the changes of many sites.
type preview struct {
	lines    []string
	sitesOf  map[string][]string // by line
	cautions []string            // paths
}

func (p *preview) add(site, line string) {
	if p.sitesOf == nil {
		p.sitesOf = map[string][]string{}
	}
	sites := p.sitesOf[line]
	if len(sites) == 0 {
		p.lines = append(p.lines, line)
	} else if sites[len(sites)-1] == site {
		return
	}
	p.sitesOf[line] = append(sites, site)
}

func (p *preview) addChanges(site string, changes []Change) {
	for _, c := range changes {
		p.add(site, c.String())
		if c.Caution != "" && !slices.Contains(p.cautions, c.Path) {
			p.cautions = append(p.cautions, c.Path)
		}
	}
}

// String returns each line once, under the names of its sites. It ends with the cautions, which a long diff would bury.
func (p *preview) String() string {
	var order []string
	groups := map[string][]string{}
	for _, line := range p.lines {
		sites := strings.Join(p.sitesOf[line], ",")
		groups[sites] = append(groups[sites], line)
		if len(groups[sites]) == 1 {
			order = append(order, sites)
		}
	}
	var out strings.Builder
	for _, sites := range order {
		fmt.Fprintf(&out, "==> %s <==\n%s\n\n", JoinNames(strings.Split(sites, ",")), strings.Join(groups[sites], "\n"))
	}
	if len(p.cautions) > 0 {
		fmt.Fprintf(&out, "Check the changes marked with \"!\": %s.\n\n", strings.Join(p.cautions, ", "))
	}
	return out.String()
}

// WriteChanges writes each distinct change once, under the names of its sites.
func WriteChanges(w io.Writer, diffs []SiteDiff) error {
	var p preview
	for _, s := range diffs {
		p.addChanges(cmp.Or(s.Name, "changed files"), s.Changes)
	}
	_, err := io.WriteString(w, p.String())
	return err
}
