// Package sample has a test for each way in which a test can end. The tests of realk3s run it.
package sample

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPass(*testing.T) {}

func TestSubtests(t *testing.T) {
	t.Run("Gap", func(t *testing.T) { t.Attr("gap", "known") })
	t.Run("ClosedGap", func(t *testing.T) {
		t.Attr("gap", "known")
		require.FailNow(t, "not in time", "the cause")
	})
	t.Run("Error", func(t *testing.T) {
		t.Log("joined with muster1-abc")
		require.NoError(t, errors.New("disk full"))
	})
	t.Run("Fatal", func(t *testing.T) { t.Fatal("no lab") })
	t.Run("Skip", func(t *testing.T) { t.SkipNow() })
}

func TestPanic(*testing.T) { panic("boom") }

func TestHang(*testing.T) { time.Sleep(time.Hour) }
