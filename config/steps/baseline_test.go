package steps

import (
	"path/filepath"
	"testing"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("file "+filepath.Base(fileListPath), []listedFile{})
	b.JSON("file step-output.json", []failure{})
	b.JSON("file "+filepath.Base(earlyKeysFile), stagespec.EarlyKeys{})
	b.JSON("file "+filepath.Base(loginsFile), loginRecords{})
}
