package fleet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/p2p/ledger/secrets"
	"github.com/muster-edge/muster/p2p/token"
)

// tokenRecord is the content of tokens/NAME.json: a site's token, encrypted to the keys of its admins.
type tokenRecord struct {
	// Site repeats the name in the ciphertext, so that a file that was moved by hand is replaced.
	Site string `json:"site"`
	// Key is the token's site key. It differs from the one in the site file after a rotation.
	Key token.SiteKey `json:"key"`
	// FactoryKey is set until the token with that key is replaced; see [Directory.MarkFactoryToken].
	FactoryKey token.SiteKey `json:"factory_key,omitempty"`
	secrets.Sealed
}

func (r tokenRecord) isSealedFor(s Desired) bool {
	return r.Site == s.Site.Name && slices.Equal(r.To, s.Admins())
}

var (
	errTokenMissing = errors.New("the directory has no token for the site")
	errTokenRotated = errors.New("the site's token was rotated after the directory recorded it")
)

func tokenFile(site string) string { return tokensDir + "/" + site + ".json" }

func tokenLabel(site string) secrets.Label { return secrets.Label{Purpose: "token", Site: site} }

func (d *Directory) readToken(site string) (record tokenRecord, _ error) {
	text, err := d.config.ReadFile(tokenFile(site))
	if errors.Is(err, fs.ErrNotExist) {
		return record, errTokenMissing
	}
	if err == nil {
		err = json.Unmarshal(text, &record)
	}
	if err != nil {
		return record, fmt.Errorf("read %s: %w", tokenFile(site), err)
	}
	return record, nil
}

// recordedToken decrypts the site's token with the user's key. It fails unless that is the token of the site file.
func (d *Directory) recordedToken(name string) (token.Token, error) {
	record, err := d.readToken(name)
	if err != nil {
		return token.Token{}, err
	}
	site, siteErr := d.config.Site(name) // this command may have changed its key
	line, openErr := openRecord(d.config, tokenFile(name), record.Sealed, tokenLabel(name))
	if err := errors.Join(siteErr, openErr); err != nil {
		return token.Token{}, err
	}
	own, err := token.Parse(string(line))
	if err == nil && string(own.SiteKey()) != site.Key {
		err = errTokenRotated
	}
	return own, err
}

// hasToken reports whether the directory has the site's current token, encrypted to exactly its admins.
func (d *Directory) hasToken(s Desired) bool {
	record, err := d.readToken(s.Site.Name)
	site, siteErr := d.config.Site(s.Site.Name)
	isCurrent := err == nil && siteErr == nil && string(record.Key) == site.Key
	return isCurrent && record.isSealedFor(s)
}

// saveToken leaves a record that is up to date as it is, because each encryption would be a change in Git.
func (d *Directory) saveToken(s Desired, own token.Token) error {
	old, _ := d.readToken(s.Site.Name) // a missing or damaged record is replaced
	record := tokenRecord{Site: s.Site.Name, Key: own.SiteKey()}
	if old.FactoryKey == record.Key {
		record.FactoryKey = old.FactoryKey
	}
	if old.Key == record.Key && old.FactoryKey == record.FactoryKey && old.isSealedFor(s) {
		return nil
	}
	sealed, err := s.sealToAdmins(tokenLabel(s.Site.Name), []byte(own.Encode()))
	if err != nil {
		return err
	}
	record.Sealed = sealed
	return d.writeRecord(tokenFile(s.Site.Name), record)
}

// FetchToken gets the site's current token from a master, and records it.
func (d *Directory) FetchToken(ctx context.Context, sites Dialer, s Desired) (token.Token, error) {
	return d.requestToken(ctx, sites, s, api.GetToken)
}

func (d *Directory) requestToken(
	ctx context.Context, sites Dialer, s Desired, e api.Endpoint[api.Empty, string],
) (token.Token, error) {
	client, hangUp := sites.Dial(s.Site.Name)
	defer hangUp()
	line, err := call(ctx, client, e, nil)
	if err != nil {
		return token.Token{}, err
	}
	own, err := token.Parse(line)
	if err != nil {
		return own, err
	}
	return own, d.RecordToken(s, own)
}

// RecordToken records a token that a pinned master has given an admin. Without a base file, only its key is kept.
func (d *Directory) RecordToken(s Desired, own token.Token) error {
	if err := d.config.RecordKey(s.Site.Name, own.SiteKey()); err != nil || !d.HasBase() {
		return err
	}
	return d.saveToken(s, own)
}

// DiscardToken deletes the record of a stolen token, so that no spare and no rebuilt site gets it.
func DiscardToken(cfg client.Config, site string) error {
	path, err := cfg.Path(tokenFile(site))
	if err != nil {
		return err
	}
	if err := os.Remove(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// FetchTokens is [Directory.FetchToken] for several sites. It returns the first error.
func (d *Directory) FetchTokens(ctx context.Context, sites Dialer, desired []Desired) error {
	var group errgroup.Group
	group.SetLimit(maxParallel)
	for _, s := range desired {
		group.Go(func() error {
			if _, err := d.FetchToken(ctx, sites, s); err != nil {
				return fmt.Errorf("%s: %w", s.Site.Name, err)
			}
			return nil
		})
	}
	return group.Wait()
}

// OfflineToken returns the token of a site that does not respond. If the directory does not have it and the site is to
// be rebuilt, any token will do, so it records a new one.
func (d *Directory) OfflineToken(s Desired, rebuild bool) (token.Token, error) {
	own, err := d.recordedToken(s.Site.Name)
	if err == nil || !rebuild {
		return own, err
	}
	return d.createToken(s)
}

// createToken records a new token for a site, and then writes its site file.
func (d *Directory) createToken(s Desired) (token.Token, error) {
	own, err := token.Generate(token.Options{Name: s.Site.Name})
	if err != nil {
		return own, err
	}
	if err := d.saveToken(s, own); err != nil {
		return own, err
	}
	if s.Site.Key != "" { // so that the relays recognise the site, and stop admitting that token
		s.Site.FormerKeys = append(slices.Clone(s.Site.FormerKeys), s.Site.Key)
	}
	s.Site.Key = string(own.SiteKey())
	return own, d.config.SaveSite(s.Site)
}
