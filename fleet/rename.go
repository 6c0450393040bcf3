package fleet

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/roles"
)

// filesNamedAfter returns the files that a site may have. The site file comes last, and the row changes first. So an
// interrupted rename or removal leaves a site file without a row, which stops every apply until it is repeated.
func filesNamedAfter(site string) []string {
	overlay := sitesDir + "/" + site
	return []string{overlay + plainSuffix, overlay + sopsSuffix, tokenFile(site), recoveryFile(site), client.SiteFile(site)}
}

func (d *Directory) hasFile(name string) bool {
	_, exists := d.files[name]
	return exists
}

// FilesOf returns the files that belong to one site alone. It fails if the directory has no trace of the site.
func (d *Directory) FilesOf(site string) ([]string, error) {
	files := slices.DeleteFunc(filesNamedAfter(site), func(name string) bool { return !d.hasFile(name) })
	isKnown := len(files) > 0 || d.isListed(site)
	if !isKnown || !roles.IsLabel(site) {
		return nil, api.UsageError(fmt.Errorf("there is no site %.64q in %s", site, d.config.SitesDir()))
	}
	return files, nil
}

// Rename renames a site's row and files. It also completes a rename that was interrupted, or begun by hand.
func (d *Directory) Rename(from, to string) error {
	if _, err := d.FilesOf(from); err != nil {
		return err
	}
	if err := checkName(to); err != nil {
		return api.UsageError(err)
	}
	if hasSiteFile(d.sites[to]) || (d.isListed(from) && d.isListed(to)) {
		return api.UsageError(fmt.Errorf("there already is a site %s", to))
	}
	sources := filesNamedAfter(from)
	targets := filesNamedAfter(to)
	for i, source := range sources {
		if d.hasFile(source) && d.hasFile(targets[i]) {
			return api.UsageError(fmt.Errorf("both %s and %s exist. Remove one", source, targets[i]))
		}
	}
	if err := d.relabel(from, to); err != nil {
		return fmt.Errorf("encrypt the site's records for its new name: %w", err)
	}
	if err := d.editRow(from, func(line string) string { return strings.Replace(line, from, to, 1) }); err != nil {
		return err
	}
	for i, source := range sources {
		if !d.hasFile(source) {
			continue
		}
		sourcePath, sourceErr := d.config.Path(source)
		targetPath, targetErr := d.config.Path(targets[i])
		if err := errors.Join(sourceErr, targetErr); err != nil {
			return err
		}
		if err := durable.Rename(sourcePath, targetPath); err != nil {
			return err
		}
	}
	return nil
}

// relabel seals a site's records with its new name, and writes none unless it can open all. After half a rename, each
// file, each label and the row may have either name.
func (d *Directory) relabel(from, to string) (errs error) {
	site := Desired{Users: slices.Concat(d.earlier(from).Users, d.earlier(to).Users)}
	reseal := func(file string, sealed secrets.Sealed, label secrets.Label) secrets.Sealed {
		secret, err := openRecord(d.config, file, sealed, secrets.Label{Purpose: label.Purpose, Site: from})
		if err == nil {
			sealed, err = site.sealToAdmins(label, secret)
		}
		if !errors.Is(err, secrets.ErrWrongLabel) { // it has the new name already, or never was this site's
			errs = errors.Join(errs, err)
		}
		return sealed
	}
	records := map[string]any{}
	for _, name := range []string{from, to} {
		if record, err := d.readToken(name); err == nil && record.Site == from { // an apply replaces a damaged one
			record.Site = to
			record.Sealed = reseal(tokenFile(name), record.Sealed, tokenLabel(to))
			records[tokenFile(name)] = record
		}
		disks, err := readRecoveryRecords(d.config, name)
		errs = errors.Join(errs, err)
		for node, disk := range disks {
			disks[node] = recoveryRecord{disk.Digest, reseal(recoveryFile(name), disk.Sealed, recoveryLabel(to, node))}
			records[recoveryFile(name)] = disks
		}
	}
	for file, record := range records {
		if errs == nil {
			errs = d.writeRecord(file, record)
		}
	}
	return errs
}

// Remove deletes a site's row and files, and denies its key. It calls neither the site nor the relays.
func (d *Directory) Remove(site string) error {
	files, err := d.FilesOf(site)
	if err != nil {
		return err
	}
	if err := d.denySite(site); err != nil {
		return err
	}
	if err := d.editRow(site, func(string) string { return "" }); err != nil {
		return err
	}
	for _, name := range files {
		path, err := d.config.Path(name)
		if err != nil {
			return err
		}
		if err := os.Remove(path); err != nil {
			return err
		}
	}
	return nil
}
