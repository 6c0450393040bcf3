package kubernetes

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
	"github.com/muster-edge/muster/k3s/snapshot"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+DataMarkerFile, DataMarker{})
	b.JSON("file "+EtcdFile, etcdRecord{})
	b.JSON("protocol "+string(BackupProtocol), snapshot.Snapshot{})
}
