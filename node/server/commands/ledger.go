package commands

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/roles"
)

// LedgerEntries returns the entries whose key starts with prefix, with sealed values redacted.
func (c *Commands) LedgerEntries(_ context.Context, prefix string) ([]api.Entry, error) {
	entries := c.Ledger.View().List(prefix)
	all := make([]api.Entry, len(entries))
	for i, e := range entries {
		all[i] = api.Entry{Key: e.Key, Index: e.Index, Value: "sealed"}
		sealed := strings.HasPrefix(e.Key, roles.PrefixSecret) || strings.HasPrefix(e.Key, roles.PrefixDisk)
		if !sealed && json.Unmarshal(e.Value, &all[i].Value) != nil {
			all[i].Value = string(e.Value)
		}
	}
	return all, nil
}
