package kubeapi_test

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/muster-edge/muster/k3s/kubeapi"
)

func FuzzDecode_ReadsEveryTimeThatKubernetesWrites(f *testing.F) {
	for _, year := range []int{-1, 0, 2026, 9999, 10000} {
		f.Add(time.Date(year, 1, 1, 1, 0, 0, 0, time.UTC).Unix())
	}
	type object struct {
		Time      metav1.Time
		MicroTime metav1.MicroTime
		Other     metav1.Time
	}
	f.Fuzz(func(t *testing.T, seconds int64) {
		at := time.Unix(seconds, 0)
		written := object{metav1.NewTime(at), metav1.NewMicroTime(at), metav1.Unix(1e9, 0)}
		body, err := json.Marshal(written)
		require.NoError(t, err)
		var read object
		require.NoError(t, kubeapi.Decode(body, &read))
		require.Equal(t, written.Other, read.Other)
	})
}
