package fleet

import (
	"slices"
	"strings"

	"github.com/muster-edge/muster/api"
)

// Description is the privileged preview of one site's change.
type Description struct {
	Changes []Change `json:"changes,omitempty"`
	// Notes are the site's own account of the changes, and its warnings.
	Notes []string `json:"notes,omitempty"`
}

// maxChanges limits the changes of one site, whose text may have any number of keys.
const maxChanges = 5000

// describe compares the text that a site has with its files. plan is the site's response to a dry run.
func describe(current string, desired Desired, plan api.ConfigurationPlan) (d Description) {
	root, _ := parseApplied(current) // if it is malformed, every value is new
	before := Desired{root: root, Users: parseUsers(root.Get("p2p").Get("users"))}
	d.Changes = Diff(before, desired)
	d.Changes = d.Changes[:min(len(d.Changes), maxChanges)]

	// The site does not know which values were encrypted, so it may quote them.
	secret := slices.Concat(encryptedPaths(root), encryptedPaths(desired.root))
	for _, c := range plan.Changes {
		isBelow := func(path string) bool { return strings.HasPrefix(strings.ReplaceAll(path, `"`, "")+".", c.Key+".") }
		mayQuoteSecret := slices.ContainsFunc(secret, isBelow)
		addsNothing := c.Key == pathValues || c.Key == pathRelease
		if !mayQuoteSecret && !addsNothing {
			d.Notes = append(d.Notes, "effect: "+c.Key+": "+c.Text)
		}
	}
	for _, o := range plan.Overwrites { // the site's text does not show them
		d.Notes = append(d.Notes, "reverts: "+o.String())
	}
	for _, warning := range plan.Warnings {
		d.Notes = append(d.Notes, "warning: "+withoutSecrets(warning, desired.root))
	}
	d.Notes = shortenAll(d.Notes)
	return d
}
