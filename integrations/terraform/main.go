// Command terraform-provider-revolve is the Terraform and OpenTofu provider for Revolve.
package main

import (
	"context"
	"log"

	"revolve.invalid/terraform-provider/internal/provider"
)

func main() {
	if err := provider.Serve(context.Background()); err != nil {
		log.Fatal(err)
	}
}
