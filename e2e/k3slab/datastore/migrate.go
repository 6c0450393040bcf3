package datastore

import (
	"context"
	"fmt"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// minorKey records the Kubernetes minor version of the data.
const minorKey = "/k3slab/minor"

// migrate marks the data with this minor version, and rejects data from a newer one. Real K3s does this gradually, and
// only in some versions. With several servers the mark is not changed, because the others may be older.
func migrate(ctx context.Context, client *clientv3.Client, alone bool, minor int) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	found, err := client.Get(ctx, minorKey)
	if err != nil {
		return fmt.Errorf("read which version the data is for: %w", err)
	}
	known := 0
	if len(found.Kvs) > 0 {
		if known, err = strconv.Atoi(string(found.Kvs[0].Value)); err != nil {
			return fmt.Errorf("read which version the data is for: %w", err)
		}
	}
	if known > minor {
		return fmt.Errorf("the datastore was migrated by Kubernetes 1.%d, and this is 1.%d", known, minor)
	}
	if known == minor || !alone {
		return nil
	}
	if _, err := client.Put(ctx, minorKey, strconv.Itoa(minor)); err != nil {
		return fmt.Errorf("migrate the data: %w", err)
	}
	return nil
}
