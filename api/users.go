package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/roles"
)

// User is a row of `muster operator list -o json`.
type User struct {
	ID      string            `json:"id"`
	Name    string            `json:"name"`
	Role    roles.AccessLevel `json:"role"`
	Expires time.Time         `json:"expires"`  // about: the coordinator counts it down
	AddedBy string            `json:"added_by"` // host name of the master that let it in
}

// UserRequest asks to let an operator in, or to change what it may.
type UserRequest struct {
	ID   string            `json:"id"`
	Name string            `json:"name"`
	Role roles.AccessLevel `json:"role"`
	// Hours is for how long.
	Hours int `json:"hours"`
}

// Me is GET /v1/me: what whoever asks may do. Root on the machine's own socket is an admin named "root".
type Me struct {
	Name string            `json:"name"`
	Role roles.AccessLevel `json:"role"`
}

// Site is the site file: what a laptop has to know to find the site. It holds no secret, and lets nobody in.
type Site struct {
	Version int    `json:"version"`
	ID      string `json:"id"`
	// Name is what the laptop may call it.
	Name    string       `json:"name"`
	Members []SiteMember `json:"members"`
	// SnapshotKeyHash is the [HashSnapshotKey] of the site's snapshot key. It is empty if the site has no such key, or
	// if the node that answers cannot read it.
	SnapshotKeyHash string `json:"snapshot_key_hash,omitempty"`
}

// SiteMember is a node of the site.
type SiteMember struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	Master   bool   `json:"master"`
	// Addresses are HOST:PORT each, for UDP and TCP; HOST may be a name.
	Addresses []string `json:"addresses"`
}

const (
	// SiteVersion is that of the site files that this version writes.
	SiteVersion = 1
	// MaxSiteFileSize bounds a site file in bytes: a thousand nodes with their addresses.
	MaxSiteFileSize = 1 << 20
)

// ParseSite reads a site file. What a newer version adds is passed over.
func ParseSite(text []byte) (s Site, err error) {
	if len(text) > MaxSiteFileSize {
		return Site{}, fmt.Errorf("read site file: more than %d bytes", MaxSiteFileSize)
	}
	// PowerShell writes UTF-16, and some editors a mark in front of UTF-8.
	text, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	if err != nil {
		return Site{}, fmt.Errorf("read site file: %w", err)
	}
	if err := json.Unmarshal(sanitize.JSON(text, sanitize.Line), &s); err != nil {
		return Site{}, fmt.Errorf("read site file: this is not what `muster operator add` prints (%w); "+
			"is it empty because that failed?", err)
	}
	switch {
	case s.Version != SiteVersion:
		return Site{}, fmt.Errorf("read site file: version %d, this Muster reads %d", s.Version, SiteVersion)
	case s.ID == "" || len(s.Members) == 0:
		return Site{}, errors.New("read site file: it names no site, or none of its nodes")
	case !roles.IsLabel(s.Name):
		return Site{}, fmt.Errorf(
			"read site file: %.64q is no name for a site: use lower-case letters, digits and inner hyphens", s.Name)
	}
	return s, nil
}

// AuditEntry is a line of the audit log.
type AuditEntry struct {
	Time time.Time `json:"time"`
	// User is a name; that of whoever is no operator any more is empty. Peer is the ID of the key, empty for root
	// on the machine itself.
	User string            `json:"user"`
	Role roles.AccessLevel `json:"role"`
	Peer string            `json:"peer,omitempty"`
	// Route is one of the API's, or what was asked for in place of one.
	Route  string `json:"route"`
	Target string `json:"target,omitempty"`
	// Outcome is done, refused, usage-error or failed.
	Outcome string `json:"outcome"`
}

// WriteUsers writes the table of `muster operator list`.
func WriteUsers(w io.Writer, all []User) error {
	return WriteTable(w, []string{"NAME", "ROLE", "UNTIL", "LET IN BY", "ID"}, all, func(o User) []string {
		return []string{o.Name, string(o.Role), o.Expires.Local().Format(time.DateOnly), o.AddedBy, o.ID}
	})
}

// WriteAudit writes the table of `muster operator log`.
func WriteAudit(w io.Writer, all []AuditEntry) error {
	return WriteTable(w, []string{"TIME", "WHO", "ROLE", "ASKED", "ABOUT", "OUTCOME"}, all, func(e AuditEntry) []string {
		return []string{e.Time.Local().Format(time.DateTime), e.User, string(e.Role), e.Route, e.Target, e.Outcome}
	})
}
