package bundle_test

import (
	"testing"

	"github.com/muster-edge/muster/cli/bundle"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/image"
)

func TestMain(m *testing.M) { clitest.Main(m, bundle.NewCommand, image.NewCommand) }
