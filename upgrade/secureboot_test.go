package upgrade

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"math/big"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestIsSignedBy_MatchesFirmwareCertificates(t *testing.T) {
	certificate := func(name string) *x509.Certificate {
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		require.NoError(t, err)
		template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}}
		der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
		require.NoError(t, err)
		c, err := x509.ParseCertificate(der)
		require.NoError(t, err)
		return c
	}
	list := func(entry []byte) []byte {
		text := make([]byte, 28+16)
		binary.LittleEndian.PutUint32(text[16:], uint32(28+16+len(entry)))
		binary.LittleEndian.PutUint32(text[24:], uint32(16+len(entry)))
		return append(text, entry...)
	}
	old, next := certificate("UEFI CA 2011"), certificate("UEFI CA 2023")
	firmware := slices.Concat(list(make([]byte, 32)), list(old.Raw)) // a hash comes first
	require.True(t, isSignedBy(append([]byte("MZ"), old.RawSubject...), firmware))
	require.False(t, isSignedBy(append([]byte("MZ"), next.RawSubject...), firmware))
	for n := range len(firmware) {
		isSignedBy(old.RawSubject, firmware[:n]) // must not panic
	}
}
