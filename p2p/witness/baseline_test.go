package witness

import (
	"testing"

	"github.com/muster-edge/muster/internal/baselinetest"
)

func TestBaseline_FormatsAreCompatible(t *testing.T) {
	b := baselinetest.Open(t)
	b.JSON("claim", claim{})
	b.JSON("enrolment", Enrolment{})
	b.JSON("vote state", VoteState{})
	b.JSON("request", wireRequest{})
	b.JSON("response", Response{})
}
