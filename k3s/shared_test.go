package k3s

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSharedSettings_HashesOnlyCriticalSettings(t *testing.T) {
	for _, usual := range [][]string{
		nil,
		{"--disable traefik"},
		{"--node-label=a=b"},
		{"--cluster-cidr=10.42.0.0/16", "--disable-network-policy=false"},
		{"--flannel-backend", "vxlan"},
	} {
		require.Equal(t, "default", SharedSettings(usual, false), usual)
	}
	servicelb := SharedSettings([]string{"--disable=traefik,servicelb"}, false)
	require.Len(t, servicelb, 16)
	require.Equal(t, servicelb, SharedSettings([]string{"--disable traefik", "--disable 'servicelb'"}, false))
	all := []string{servicelb}
	for _, args := range [][]string{
		{"--cluster-cidr=10.44.0.0/16"}, {"--disable-network-policy"}, {"--secrets-encryption"},
	} {
		require.NotContains(t, all, SharedSettings(args, false))
		all = append(all, SharedSettings(args, false))
	}
	require.NotContains(t, all, SharedSettings(nil, true))
	require.Equal(t,
		SharedSettings([]string{"--cluster-cidr", "10.44.0.0/16", "--disable-network-policy"}, false),
		SharedSettings([]string{"--disable-network-policy=true --cluster-cidr=10.44.0.0/16"}, false))
}
