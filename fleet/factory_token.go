package fleet

import (
	"context"
	"errors"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/p2p/token"
)

// A site's factory token is the one with which it was installed or rebuilt. Whoever flashed or shipped its machines may
// have a copy.

// MarkFactoryToken records that the token with this key is to be replaced. Call it before a new site is pinned, so that
// no interruption loses that task. It does nothing for a site whose token the directory does not keep.
func (d *Directory) MarkFactoryToken(site string, key token.SiteKey) error {
	record, err := d.readToken(site)
	if errors.Is(err, errTokenMissing) {
		return nil
	} else if err != nil {
		return err
	}
	record.FactoryKey = key
	return d.writeRecord(tokenFile(site), record)
}

// HasFactoryToken reports whether a site is accepted, and the directory has not seen its factory token replaced.
func (d *Directory) HasFactoryToken(site api.Site) bool {
	record, err := d.readToken(site.Name)
	return err == nil && site.ID != "" && record.FactoryKey != ""
}

// ReplaceFactoryToken rotates a site's factory token, and records the new one.
//
// The mark goes in the same write that stores the new token. After a lost response, the next call therefore finds that
// token at the site, and rotates nothing. Until then the relays keep the old one, with which the site can be rebuilt.
func (d *Directory) ReplaceFactoryToken(ctx context.Context, sites Dialer, s Desired) error {
	if _, err := d.FetchToken(ctx, sites, s); err != nil || !d.HasFactoryToken(s.Site) {
		return err
	}
	_, err := d.requestToken(ctx, sites, s, api.RotateToken)
	return err
}
