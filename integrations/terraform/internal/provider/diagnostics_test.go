package provider

import "testing"

func TestOnlyALeaseMakesARemovalWait(t *testing.T) {
	for message, expected := range map[string]bool{
		"grant `lease-2` is for target `pg-main`":        true,
		"identity `orders` has lease-2":                  true,
		"grant `grant-2` is for target `lease-1`":        false,
		"identity `orders` has the credential `lease-1`": false,
	} {
		if blockedByLease.MatchString(message) != expected {
			t.Errorf("%s: expected %t", message, expected)
		}
	}
}
