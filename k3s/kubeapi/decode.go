package kubeapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"time"
)

// GetJSON reads the object at path with [Decode].
func (c *Client) GetJSON(ctx context.Context, path string, into any) error {
	body, err := c.Get(ctx, path)
	if err != nil {
		return err
	}
	if err := Decode(body, into); err != nil {
		return fmt.Errorf("read %s: %w", path, err)
	}
	return nil
}

// outOfRangeTime matches a time that Kubernetes writes but cannot parse. Its group is the time of day.
var outOfRangeTime = regexp.MustCompile(`"(?:-\d+|\d{5,})-\d\d-\d\d(T[\d:.]+Z")`)

// Decode unmarshals a response. It moves times outside the years 0 to 9999 to the year 1. Kubernetes accepts
// 9999-12-31T23:00:00-02:00 and returns it in UTC, so a worker could otherwise make every list with its Node unreadable.
//
// Do not decode the quantities in an object that another node can write, such as a Node's status or a Pod's containers.
// Parsing one takes time and memory that grow with its exponent.
func Decode(body []byte, into any) error {
	return retryTimes(json.Unmarshal(body, into), body, into)
}

// retryTimes decodes body again if a time caused the first attempt's error, and otherwise returns that error.
func retryTimes(err error, body []byte, into any) error {
	if _, isTime := errors.AsType[*time.ParseError](err); isTime {
		return json.Unmarshal(outOfRangeTime.ReplaceAll(body, []byte(`"0001-01-01$1`)), into)
	}
	return err
}
