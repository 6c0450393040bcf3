package ledger

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTwoMasters_OtherDecidesWhileADiskHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newTwoMasterSite(t, 2)
		hung := p.coordinator()
		for i := range 2 { // the second time, it follows
			p.waitForRedundancy()
			hung.isDiskHung.Store(true)
			time.Sleep(time.Minute)
			require.NotSame(t, hung, p.coordinator())
			index, err := p.coordinator().Propose(testContext(t), dnsTxn(fmt.Sprint("a", i), "10.0.0.1", 0))
			require.NoError(t, err)
			require.True(t, p.coordinator().Status().Solo)
			hung.isDiskHung.Store(false)
			p.waitForIndex(index)
		}
	})
}
