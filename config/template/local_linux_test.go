package template

import (
	"encoding/json"
	"reflect"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/zcalusic/sysinfo"
)

func TestSampleValues_HaveEveryFieldOfMachine(t *testing.T) {
	var system sysinfo.SysInfo
	fillSample(reflect.ValueOf(&system).Elem())
	want, err := json.Marshal(system)
	require.NoError(t, err)
	got, err := json.Marshal(sampleMachine().Values)
	require.NoError(t, err)
	require.JSONEq(t, string(want), string(got))
}

func fillSample(v reflect.Value) {
	switch {
	case !v.CanSet():
	case v.Kind() == reflect.Struct:
		for i := range v.NumField() {
			fillSample(v.Field(i))
		}
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), sampleDevices, sampleDevices))
		for i := range v.Len() {
			fillSample(v.Index(i))
		}
	case v.Kind() == reflect.String:
		v.SetString("01234567-89ab-4cde-8f01-23456789abcd")
	case v.Kind() == reflect.Uint:
		v.SetUint(1)
	}
}
