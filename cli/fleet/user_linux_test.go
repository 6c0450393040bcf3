package fleet

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
)

func TestUserRemove_FailsOnlyIfNoSiteHasTheUser(t *testing.T) {
	f := newSimFleet(t, 2)
	m := f.startAll(2)[0]
	m.with(func() { m.users = []api.User{{ID: "key", Name: "bob"}} })
	f.require(api.ExitUsage, "", "--sites", "all", "user", "remove", "bobb", "--yes")
	f.require(api.ExitOK, "", "--sites", "all", "user", "remove", "bob", "--yes")
	m.with(func() { require.Empty(t, m.users) })
}
