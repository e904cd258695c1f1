package provider

import (
	"context"
	"fmt"

	"github.com/hashicorp/terraform-plugin-framework/ephemeral"
	"github.com/hashicorp/terraform-plugin-framework/ephemeral/schema"
	"github.com/hashicorp/terraform-plugin-framework/types"
)

type ephemeralSecret struct{ cluster *cluster }

// loginModel is decoded from both the configuration and the API's response.
type loginModel struct {
	Username   *string           `tfsdk:"username"`
	Password   *string           `tfsdk:"password"`
	Connection map[string]string `tfsdk:"params"`
}

func (e *ephemeralSecret) Metadata(_ context.Context, _ ephemeral.MetadataRequest, resp *ephemeral.MetadataResponse) {
	resp.TypeName = "revolve_secret"
}

func (e *ephemeralSecret) Schema(_ context.Context, _ ephemeral.SchemaRequest, resp *ephemeral.SchemaResponse) {
	resp.Schema = loginSchema("The current value of a credential. Rotations do not wait for the run", map[string]schema.Attribute{
		"credential": schema.StringAttribute{Required: true, Description: "The credential's name"},
		"version":    schema.Int64Attribute{Computed: true, Description: "The number of the current version"},
		"secrets": schema.MapAttribute{
			Computed: true, Sensitive: true, ElementType: types.StringType, Description: "Secrets other than the password, by name",
		},
	})
}

func (e *ephemeralSecret) Open(ctx context.Context, req ephemeral.OpenRequest, resp *ephemeral.OpenResponse) {
	var model struct {
		loginModel
		Credential string            `tfsdk:"credential"`
		Version    *int64            `tfsdk:"version"`
		Secrets    map[string]string `tfsdk:"secrets"`
	}
	if resp.Diagnostics.Append(req.Config.Get(ctx, &model)...); resp.Diagnostics.HasError() {
		return
	}
	err := e.cluster.get(ctx, itemPath("credentials", model.Credential)+"/secret", &model)
	if !reportError(&resp.Diagnostics, fmt.Sprintf("read the value of credential %q", model.Credential), err) {
		resp.Diagnostics.Append(resp.Result.Set(ctx, model)...)
	}
}

// loginSchema adds the attributes of [loginModel].
func loginSchema(description string, attributes map[string]schema.Attribute) schema.Schema {
	attributes["username"] = schema.StringAttribute{Computed: true, Description: "The user to log in as"}
	attributes["password"] = schema.StringAttribute{Computed: true, Sensitive: true, Description: "The password"}
	attributes["params"] = schema.MapAttribute{
		Computed: true, ElementType: types.StringType, Description: "Connection parameters, such as `host` and `port`",
	}
	return schema.Schema{Description: description, Attributes: attributes}
}
