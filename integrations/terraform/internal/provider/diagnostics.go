package provider

import (
	"errors"
	"regexp"

	"github.com/hashicorp/terraform-plugin-framework/diag"

	revolve "revolve.invalid/client"
)

// positionPrefix is a resource's place in a request, which says nothing when each request has only one.
var positionPrefix = regexp.MustCompile(`^resources: |resources\[0\]( \([^)]*\))?(: |\.)(spec\.)?`)

// reportError adds a diagnostic and returns true, unless err is nil.
func reportError(diagnostics *diag.Diagnostics, action string, err error) bool {
	if err != nil {
		diagnostics.AddError("Failed to "+action, describeError(err))
	}
	return err != nil
}

func describeError(err error) string {
	var failure *revolve.Error
	if !errors.As(err, &failure) {
		return err.Error()
	}
	text := failure.Message + "\n"
	if failure.Remedy != "" {
		text += "\nNext: " + failure.Remedy
	}
	text += "\nCode: " + failure.Code
	if failure.RequestID != "" {
		text += "\nRequest: " + failure.RequestID
	}
	return text
}

// translateError rewrites a refusal in the terms of Terraform. remedies replaces the remedy of some codes.
func (k *kind) translateError(err error, remedies map[string]string) error {
	var failure *revolve.Error
	if !errors.As(err, &failure) {
		return err
	}
	translated := *failure
	translated.Message = k.root.renameFields(positionPrefix.ReplaceAllString(failure.Message, ""))
	translated.Remedy = k.root.renameFields(failure.Remedy)
	if remedy, ok := remedies[failure.Code]; ok {
		translated.Remedy = remedy
	}
	return &translated
}
