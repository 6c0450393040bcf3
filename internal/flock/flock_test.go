package flock

import (
	"errors"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
)

func TestLockLong_MakesOtherCallersFail(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	for _, take := range []func(string) (func(), error){LockLong, LockBrief} {
		unlock, err := LockLong(path)
		require.NoError(t, err)
		_, err = take(path)
		require.ErrorIs(t, err, ErrHeld)
		unlock()
	}
}

func TestLockBrief_IsExclusiveAndMakesCallersWait(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	var inside atomic.Int32
	often := func(take func(string) (func(), error), allowed error) func() error {
		return func() error {
			for range 2000 {
				unlock, err := take(path)
				if err != nil && errors.Is(err, allowed) {
					continue
				}
				if err != nil {
					return err
				}
				alone := inside.Add(1) == 1
				inside.Add(-1)
				unlock()
				if !alone {
					return errors.New("two holders have the lock")
				}
			}
			return nil
		}
	}
	var all errgroup.Group
	all.Go(often(LockLong, nil))
	all.Go(often(LockBrief, ErrHeld)) // the long holder may have it
	require.NoError(t, all.Wait())
}
