package fleet

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
)

// recoveryRecords is the content of recovery/NAME.json: the recovery keys of a site's disks, by node ID. A record
// outlives its node, whose data may still be needed.
type recoveryRecords map[string]recoveryRecord

type recoveryRecord struct {
	// Digest is the key's SHA-256, which shows whether two nodes have the same key.
	Digest string `json:"digest"`
	secrets.Sealed
}

func recoveryFile(site string) string { return recoveryDir + "/" + site + recordSuffix }

func readRecoveryRecords(cfg client.Config, site string) (records recoveryRecords, _ error) {
	text, err := cfg.ReadFile(recoveryFile(site))
	if err == nil {
		err = json.Unmarshal(text, &records)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read %s: %w", recoveryFile(site), err)
	}
	if records == nil {
		records = recoveryRecords{}
	}
	return records, nil
}

func recoveryLabel(site, node string) secrets.Label {
	return secrets.Label{Purpose: "recovery-key/" + node, Site: site}
}

// open returns a node's key, or false if it has no record that this user can decrypt.
func (r recoveryRecords) open(cfg client.Config, site, node string) (string, bool) {
	key, err := openRecord(cfg, recoveryFile(site), r[node].Sealed, recoveryLabel(site, node))
	if err != nil || !client.IsRecoveryKey(string(key)) { // anybody can seal a text, and this one is printed
		return "", false
	}
	return string(key), true
}

func recoveryDigest(key string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(key))) }

// SavedRecoveryKey returns the ID and the recovery key of a node, without calling its site. node is an ID, or the name of
// a pinned node. The key is empty if the directory does not have it for this user.
func SavedRecoveryKey(cfg client.Config, site api.Site, node string) (id, key string) {
	records, _ := readRecoveryRecords(cfg, site.Name) // the site may still have the key
	named := slices.DeleteFunc(slices.Clone(site.Members), func(m api.SiteMember) bool { return m.Hostname != node })
	if _, isID := records[node]; !isID && len(named) == 1 {
		node = named[0].ID
	}
	key, _ = records.open(cfg, site.Name, node)
	return node, key
}

// OtherNodesWithRecoveryKey describes the nodes of all sites, except the given one, for which a key has been saved.
func OtherNodesWithRecoveryKey(cfg client.Config, ownSite, node, key string) (others []string) {
	for _, site := range cfg.Sites() {
		records, _ := readRecoveryRecords(cfg, site) // one damaged file must not keep another site locked
		for _, id := range slices.Sorted(maps.Keys(records)) {
			isOwn := site == ownSite && id == node // a master can claim any ID
			if !isOwn && records[id].Digest == recoveryDigest(key) {
				others = append(others, fmt.Sprintf("%.64q of %s", id, site))
			}
		}
	}
	return others
}

func (d *Directory) needsRecoveryKeys(s Desired) bool {
	isEncrypted := len(items(s.root.Get("install").Get("encrypted_partitions"))) > 0
	return hasSiteFile(s.Site) && (isEncrypted || d.hasFile(recoveryFile(s.Site.Name)))
}

// lacksRecoveryKeys reports whether a pinned node's key is missing, or is not encrypted to exactly the site's admins.
func (d *Directory) lacksRecoveryKeys(s Desired) bool {
	records, _ := readRecoveryRecords(d.config, s.Site.Name) // a damaged file has none
	isStale := func(m api.SiteMember) bool { return !slices.Equal(records[m.ID].To, s.Admins()) }
	return d.needsRecoveryKeys(s) && slices.ContainsFunc(s.Site.Members, isStale)
}

// SaveRecoveryKeys makes sure that the directory has the recovery key of each pinned node of a site, encrypted to its
// present admins, and reports whether that changed the directory. It asks the site for missing keys, unless sites is nil.
func (d *Directory) SaveRecoveryKeys(ctx context.Context, sites Dialer, s Desired) (changed bool, _ error) {
	if !d.needsRecoveryKeys(s) {
		return false, nil
	}
	site, siteErr := d.config.Site(s.Site.Name) // this command may have pinned a node
	records, err := readRecoveryRecords(d.config, s.Site.Name)
	if err := errors.Join(siteErr, err); err != nil {
		return false, err
	}
	var errs []error
	for _, node := range site.Members {
		key, isSaved := records.open(d.config, site.Name, node.ID)
		isCurrent := isSaved && slices.Equal(records[node.ID].To, s.Admins())
		if !isSaved && sites != nil {
			if key, err = d.fetchRecoveryKey(ctx, sites, site.Name, node.ID); err != nil {
				errs = append(errs, fmt.Errorf("%s: %w", node.Hostname, err))
			}
		}
		if key == "" || isCurrent {
			continue
		}
		sealed, err := s.sealToAdmins(recoveryLabel(site.Name, node.ID), []byte(key))
		if err != nil {
			return false, err
		}
		records[node.ID] = recoveryRecord{recoveryDigest(key), sealed}
		changed = true
	}
	if !changed {
		return false, errors.Join(errs...)
	}
	err = d.writeRecord(recoveryFile(site.Name), records)
	return err == nil, errors.Join(append(errs, err)...)
}

func (d *Directory) fetchRecoveryKey(ctx context.Context, sites Dialer, site, node string) (string, error) {
	client, hangUp := sites.Dial(site)
	defer hangUp()
	file, err := call(ctx, client, api.GetRecoveryKey, node)
	if exit, ok := errors.AsType[*api.ExitError](err); ok && exit.Code == api.ExitUsage {
		return "", errors.New("it has registered none, so its disk may not be encrypted")
	}
	if err != nil {
		return "", err
	}
	key, err := d.config.OpenRecoveryKey(file)
	if errors.Is(err, secrets.ErrNotRecipient) {
		err = fmt.Errorf("%w. An earlier admin must run `muster fleet apply`", err)
	}
	return key, err
}

// recoveryLines describes a site's records for a review.
func (d *Directory) recoveryLines(site string) (lines []string) {
	var records recoveryRecords
	_ = json.Unmarshal(d.files[recoveryFile(site)], &records) // the records of a damaged file appear as removed
	for _, id := range slices.Sorted(maps.Keys(records)) {
		digest := recoveryDigest(records[id].Digest + string(records[id].Data))
		lines = append(lines, fmt.Sprintf("%.64q (%.16s)", id, digest))
	}
	return lines
}
