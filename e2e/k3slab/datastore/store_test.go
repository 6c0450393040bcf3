package datastore

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/e2e/k3slab/bootstrap"
)

func TestParseExternal_AcceptsOnlyEtcdAndHidesSecrets(t *testing.T) {
	e, err := ParseExternal("http://user:secret@10.0.0.1:2379, https://10.0.0.2:2379", "/ca", "", "")
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"--etcd-servers=http://10.0.0.1:2379,https://10.0.0.2:2379", "--etcd-cafile=/ca"},
		e.APIServerArgs())
	_, err = ParseExternal("postgres://user:secret@10.0.0.1/db", "", "", "")
	require.ErrorContains(t, err, "supports only")
	require.NotContains(t, err.Error(), "secret")
}

func TestBootstrap_KeepsTheFirstDataAndRejectsAnotherToken(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	url := "http://" + l.Addr().String()
	require.NoError(t, l.Close())
	dir := t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- RunAlone(ctx, dir, url) }()
	stop := sync.OnceFunc(func() { cancel(); require.NoError(t, <-ended) })
	defer stop()

	store, err := ParseExternal(url, "", "", "")
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		none, err := store.LoadBootstrap(ctx, "one")
		return err == nil && none == nil
	}, time.Minute, 100*time.Millisecond)
	first := bootstrap.Data{"a": {Content: []byte("1")}}
	for _, data := range []bootstrap.Data{first, {"a": {Content: []byte("2")}}} {
		stored, err := store.SaveBootstrap(ctx, "one", data)
		require.NoError(t, err)
		require.Equal(t, first, stored)
	}
	_, err = store.SaveBootstrap(ctx, "two", first)
	require.ErrorIs(t, err, ErrOtherToken)

	stop()
	stored, err := LoadMemberBootstrap(dir, "one")
	require.NoError(t, err)
	require.Equal(t, first, stored)
	_, err = LoadMemberBootstrap(dir, "two")
	require.ErrorIs(t, err, ErrOtherToken)
}
