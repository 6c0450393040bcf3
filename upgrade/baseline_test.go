package upgrade

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/upgrade/grub"
	"github.com/muster-edge/muster/upgrade/image"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file boot.json", Boot{})
	b.JSON("file "+fileImage, image.Identity{})
	b.JSON("file "+filepath.Base(historyPath("")), knownHistory{})
	id := strings.Repeat("1", 64)
	block, err := grub.Env{
		Good: []string{id}, Active: grub.Trial{ID: id, Tries: 1}, Passive: grub.Trial{ID: id, Tries: 2}, MaxTries: 3,
		NextEntry: Recovery, FellBack: "active:tries", ExtraCmdline: "quiet",
	}.Encode()
	require.NoError(t, err)
	b.Frozen("file grubenv", block)
}

// knownHistory drops the unknown fields of a history, which would hide a renamed one.
type knownHistory struct{ history }

func (h *knownHistory) MarshalJSON() ([]byte, error) { return h.encode() }

func (h *knownHistory) UnmarshalJSON(data []byte) (err error) {
	h.history, err = decodeHistory(data)
	h.unknown = nil
	return err
}
