package api

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/roles"
)

// User is a user with remote access to the site, as listed by the CLI.
type User struct {
	ID   string            `json:"id"`
	Name string            `json:"name"`
	Role roles.AccessLevel `json:"role"`
	// AddedBy is who ran `muster user add`. It is empty for a user whom the site's file lists with this role.
	AddedBy string `json:"added_by"`
}

// Access lists the ways into a site that Muster knows of.
type Access struct {
	Users []User `json:"users"`
	// Overrides are the entries of p2p.users in which the site differs from its file.
	Overrides []roles.Override `json:"overrides,omitempty"`
	// Logins are those of the configuration that is in effect on the responding node, whose name is Node.
	Logins []Login `json:"logins"`
	Node   string  `json:"node"`
	// TokenSince is when the token was last rotated, or else when the site was created, by the clock of a master.
	TokenSince time.Time `json:"token_since,omitzero"`
}

// Login is an account for SSH or the console.
type Login struct {
	Name string `json:"name"`
	Root bool   `json:"root"` // it is root, or has sudo
	// Credential is "password", the fingerprint and the comment of an SSH key, or a source of keys such as github:NAME.
	// An account has one Login for each of its credentials.
	Credential string `json:"credential"`
}

// UserRequest adds a user, or changes a user's role.
type UserRequest struct {
	ID   string            `json:"id"`
	Name string            `json:"name"`
	Role roles.AccessLevel `json:"role"`
	// IsDemotion lowers the role of an existing user ahead of the fleet's files, so it is not a change by hand.
	IsDemotion bool `json:"demotion,omitempty"`
}

// Me is the caller's name and role (GET /v1/me). Root on the local socket is an admin named "root".
type Me struct {
	Name string            `json:"name"`
	Role roles.AccessLevel `json:"role"`
}

// Site is the site file, which a remote client needs to find the site. It contains no secret and grants no access.
type Site struct {
	Version int    `json:"version"`
	ID      string `json:"id"`
	// Name is the suggested local name for the site. A saved file has only its file name.
	Name    string       `json:"name,omitempty"`
	Members []SiteMember `json:"members"`
	// Generation is that of the ledger that lists these members.
	Generation uint64 `json:"generation,omitempty"`
	// MDNSLabel is the label under which the nodes announce themselves. Every host on their LAN sees it.
	MDNSLabel string `json:"mdns_label,omitempty"`
	// Relays are the site's p2p.relays: relay1-KEY@HOST:PORT.
	Relays []string `json:"relays,omitempty"`
	// Key is the token.SiteKey of the site's token. A file from `muster fleet add` has no ID and no members until
	// `muster fleet accept` adds those of a master that has proved that it has this key.
	Key string `json:"key,omitempty"`
	// FormerKeys are earlier values of Key, which identify a machine that was installed from an old cloud-config. They
	// exist only in the file.
	FormerKeys []string `json:"former_keys,omitempty"`
	// Revoked has the IDs of revoked nodes. In a saved file, they are those that an admin has named.
	Revoked []string `json:"revoked,omitempty"`
	// Labels are for selectors and overlays. They come from the fleet's list of sites.
	Labels map[string]string `json:"-"`
}

// SiteMember is a node of the site.
type SiteMember struct {
	ID       string `json:"id"`
	Hostname string `json:"hostname"`
	Master   bool   `json:"master"`
	// Addresses are HOST:PORT pairs for both UDP and TCP. HOST may be a DNS name.
	Addresses []string `json:"addresses"`
}

const (
	// SiteVersion is the format version of the site file.
	SiteVersion = 1
	// MaxSiteFileSize limits a site file, in bytes. It allows for a thousand nodes with their addresses.
	MaxSiteFileSize = 1 << 20
)

// ParseSite parses a site file. It ignores fields that newer versions add.
func ParseSite(text []byte) (s Site, err error) {
	if len(text) > MaxSiteFileSize {
		return Site{}, fmt.Errorf("read site file: larger than %d bytes", MaxSiteFileSize)
	}
	// PowerShell writes UTF-16, and some editors add a BOM to UTF-8.
	text, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	if err != nil {
		return Site{}, fmt.Errorf("read site file: %w", err)
	}
	if err := json.Unmarshal(sanitize.JSON(text, sanitize.Line), &s); err != nil {
		return Site{}, fmt.Errorf("read site file: not the output of `muster user add` (%w). "+
			"If the file is empty, that command may have failed", err)
	}
	hasNodes := len(s.Members)+len(s.Revoked) > 0 // all of them may have been stolen
	switch {
	case s.Version != SiteVersion:
		return Site{}, fmt.Errorf("read site file: unsupported version %d (expected %d)", s.Version, SiteVersion)
	case (s.ID != "") != hasNodes, s.ID == "" && s.Key == "":
		return Site{}, errors.New("read site file: the site ID or the list of nodes is missing")
	case s.Name != "" && !roles.IsLabel(s.Name):
		return Site{}, fmt.Errorf(
			"read site file: invalid site name %.64q; use lower-case letters, digits and inner hyphens", s.Name)
	}
	// A merge in Git may restore the entry of a revoked node.
	s.Members = slices.DeleteFunc(s.Members, func(m SiteMember) bool { return slices.Contains(s.Revoked, m.ID) })
	return s, nil
}

// AuditEntry is a line of the audit log.
type AuditEntry struct {
	Time time.Time `json:"time"`
	// User is the user's name, or empty if the key no longer belongs to a user. Peer is the key's ID, or empty for
	// local root.
	User string            `json:"user"`
	Role roles.AccessLevel `json:"role"`
	Peer string            `json:"peer,omitempty"`
	// Route is the API route, or a description of the request if it matches none.
	Route  string `json:"route"`
	Target string `json:"target,omitempty"`
	// DryRun marks a request that only asked for a plan.
	DryRun bool `json:"dry_run,omitempty"`
	// Outcome is done, refused, usage-error or failed.
	Outcome string `json:"outcome"`
}

// WriteAccess writes the output of `muster user list`.
func WriteAccess(w io.Writer, a Access) error {
	var b printer // cannot fail
	_ = WriteTable(&b, []string{"USER", "ROLE", "ADDED-BY", "ID"}, a.Users, func(u User) []string {
		return []string{u.Name, string(u.Role), cmp.Or(u.AddedBy, "p2p.users"), u.ID}
	})
	for _, o := range a.Overrides {
		b.line("%s", describeOverride(o))
	}
	if len(a.Logins) == 0 {
		b.line("\nThe configuration of %s has no SSH logins.", a.Node)
	} else {
		b.line("\nSSH and console logins, as configured on %s:", a.Node)
		_ = WriteTable(&b, []string{"LOGIN", "ROOT", "CREDENTIAL"}, a.Logins, func(l Login) []string {
			return []string{l.Name, YesNo(l.Root), l.Credential}
		})
	}
	if !a.TokenSince.IsZero() {
		b.line("\nThe token lets a machine ask to join. Its age is %dd (in use since %s).",
			max(0, time.Since(a.TokenSince)/(24*time.Hour)), a.TokenSince.Local().Format(time.DateTime))
	}
	return b.flush(w)
}

// WriteAudit writes the audit log as a table.
func WriteAudit(w io.Writer, all []AuditEntry) error {
	header := []string{"TIME", "USER", "ROLE", "ACTION", "TARGET", "OUTCOME"}
	return WriteTable(w, header, all, func(e AuditEntry) []string {
		return []string{e.Time.Local().Format(time.DateTime), e.User, string(e.Role), e.Action(), e.Target, e.Outcome}
	})
}
