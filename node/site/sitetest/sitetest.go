// Package sitetest provides small sites and a fake ledger for tests.
package sitetest

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/p2p/ledger/decisions"
	"github.com/muster-edge/muster/roles"
)

// Fixed node IDs, for golden files.
const (
	A = "12D3KooWGzh1c4XDGNWQ1QC8NRMQHQk7tHkPhjYNDsqYtfKZ9zpq"
	B = "12D3KooWHFrmLWTTDD4NodngtRMEVYgxrsDMp4F9iSwYntZ9WjHa"
)

// Record returns a ledger entry with value encoded as JSON.
func Record(t testing.TB, key string, index uint64, value any) roles.Entry {
	t.Helper()
	text, err := json.Marshal(value)
	require.NoError(t, err)
	return roles.Entry{Key: key, Value: text, Index: index}
}

// Genesis returns the genesis record of a site of A and B, with A as the only master.
func Genesis(t testing.TB) roles.Entry {
	policy, err := json.Marshal(roles.DefaultPolicy())
	require.NoError(t, err)
	return Record(t, roles.KeyGenesis, 1, roles.Genesis{
		Version: 1, Site: "5a17e", Founders: []string{A, B}, Masters: []string{A}, Policy: policy,
		Range: "10.1.0.0/16", Proposer: A,
	})
}

// Site returns a site without Kubernetes whose master is A and whose worker is B.
func Site(t testing.TB) decisions.View {
	policy := roles.DefaultPolicy()
	policy.HA, policy.AdditionalMasters = true, 2
	text, err := json.Marshal(policy)
	require.NoError(t, err)
	return decisions.NewView(9,
		Record(t, roles.KeyGenesis, 1, roles.Genesis{
			Version: 1, Site: "5a17e", Founders: []string{A, B}, Masters: []string{A}, Policy: text,
			Range: "10.1.0.0/16", Proposer: A,
		}),
		Record(t, roles.PrefixMember+A, 2, roles.Member{ID: A, Hostname: "a"}),
		Record(t, roles.PrefixMember+B, 3, roles.Member{ID: B, Hostname: "b"}),
		Record(t, roles.PrefixRole+A, 4, map[string]any{"role": "master/ha", "future": true}),
		Record(t, roles.PrefixRole+B, 5, roles.RoleRecord{Role: roles.Worker}),
		Record(t, roles.PrefixName+A, 6, roles.Name{Name: "a"}),
		Record(t, roles.PrefixRequest+A, 7, roles.RequestRecord{Action: roles.RequestRemove}),
		Record(t, roles.KeyEpoch, 8, roles.Epoch{N: 1, Init: B, CAHash: "c0ffee", Formed: true}),
	)
}
