// Package provider implements the provider and its resources.
package provider

import (
	"cmp"
	"context"
	"errors"
	"os"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/ephemeral"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/provider"
	"github.com/hashicorp/terraform-plugin-framework/provider/schema"
	"github.com/hashicorp/terraform-plugin-framework/providerserver"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/types"

	revolve "revolve.invalid/client"
)

// requestTimeout leaves time for the checks that the cluster runs against targets and stores.
const requestTimeout = 30 * time.Second

// Serve runs the provider until Terraform stops it.
func Serve(ctx context.Context) error {
	p := &revolveProvider{cluster: &cluster{}}
	options := providerserver.ServeOpts{Address: "revolve.invalid/revolve/revolve"}
	err := providerserver.Serve(ctx, func() provider.Provider { return p }, options)
	// OpenTofu does not close an ephemeral resource after a resource that uses it has failed.
	for id := range p.cluster.openLeases.Range {
		err = errors.Join(err, p.cluster.revokeLease(id.(string)))
	}
	return err
}

type revolveProvider struct{ cluster *cluster }

type providerConfig struct {
	Addresses      []string     `tfsdk:"addresses"`
	Token          types.String `tfsdk:"token"`
	TokenFile      types.String `tfsdk:"token_file"`
	Proof          types.String `tfsdk:"proof"`
	ProofFile      types.String `tfsdk:"proof_file"`
	Identity       types.String `tfsdk:"identity"`
	CACertFile     types.String `tfsdk:"ca_cert_file"`
	ClientCertFile types.String `tfsdk:"client_cert_file"`
	ClientKeyFile  types.String `tfsdk:"client_key_file"`
	RotationWait   types.String `tfsdk:"rotation_wait"`
}

func (p *revolveProvider) Metadata(_ context.Context, _ provider.MetadataRequest, resp *provider.MetadataResponse) {
	resp.TypeName = "revolve"
}

func (p *revolveProvider) Schema(_ context.Context, _ provider.SchemaRequest, resp *provider.SchemaResponse) {
	text := func(description string) schema.Attribute {
		return schema.StringAttribute{Optional: true, Description: description}
	}
	secret := func(description string) schema.Attribute {
		description += ". Pass an ephemeral value, because a saved plan contains all others"
		return schema.StringAttribute{Optional: true, Sensitive: true, Description: description}
	}
	resp.Schema = schema.Schema{
		Description: "Manages the resources of a Revolve cluster, and keeps secrets out of the state and the plan",
		Attributes: map[string]schema.Attribute{
			"addresses": schema.ListAttribute{
				Optional: true, ElementType: types.StringType,
				Description: "The nodes, which are tried in turn (`REVOLVE_ADDR`)",
			},
			"token":            secret("An API token (`REVOLVE_TOKEN`)"),
			"token_file":       text("A file that holds the token (`REVOLVE_TOKEN_FILE`)"),
			"proof":            secret("An OIDC token to sign in with, instead of an API token"),
			"proof_file":       text("A file that holds the OIDC token (`REVOLVE_PROOF_FILE`)"),
			"identity":         text("The identity to sign in as, if the OIDC token matches several"),
			"ca_cert_file":     text("The cluster's CA certificate (`REVOLVE_CACERT`)"),
			"client_cert_file": text("A client certificate (`REVOLVE_CLIENT_CERT`)"),
			"client_key_file":  text("That certificate's key (`REVOLVE_CLIENT_KEY`)"),
			"rotation_wait":    text("How long to wait for a first rotation, or for one that blocks a destroy; `2m` by default"),
		},
	}
}

func (p *revolveProvider) Configure(ctx context.Context, req provider.ConfigureRequest, resp *provider.ConfigureResponse) {
	// An unknown value must not fall back to the environment, which may name another cluster.
	if !req.Config.Raw.IsFullyKnown() {
		return
	}
	var config providerConfig
	if resp.Diagnostics.Append(req.Config.Get(ctx, &config)...); resp.Diagnostics.HasError() {
		return
	}
	methods := 0
	for _, method := range []types.String{config.Token, config.TokenFile, config.Proof, config.ProofFile} {
		if method.ValueString() != "" {
			methods++
		}
	}
	if methods > 1 {
		resp.Diagnostics.AddError("Conflicting arguments", "Set only one of token, token_file, proof and proof_file.")
		return
	}
	login := &oidcLogin{
		proof: config.Proof.ValueString(), proofFile: config.ProofFile.ValueString(),
		identity: config.Identity.ValueString(), tokens: map[tokenScope]cachedToken{},
	}
	if methods == 0 {
		login.proofFile = os.Getenv("REVOLVE_PROOF_FILE")
	}
	if login.proof != "" || login.proofFile != "" {
		p.cluster.login = login
	}
	var err error
	if p.cluster.rotationWait, err = time.ParseDuration(cmp.Or(config.RotationWait.ValueString(), "2m")); err != nil {
		resp.Diagnostics.AddAttributeError(path.Root("rotation_wait"), "Invalid duration", `Use a value such as "90s" or "5m".`)
	}
	p.cluster.client, err = revolve.NewClient(revolve.Options{
		Addresses:      config.Addresses,
		Token:          config.Token.ValueString(),
		TokenFile:      config.TokenFile.ValueString(),
		CACertFile:     config.CACertFile.ValueString(),
		ClientCertFile: config.ClientCertFile.ValueString(),
		ClientKeyFile:  config.ClientKeyFile.ValueString(),
		Timeout:        requestTimeout,
	})
	reportError(&resp.Diagnostics, "configure the provider", err)
}

func (p *revolveProvider) Resources(context.Context) []func() resource.Resource {
	resources := []func() resource.Resource{func() resource.Resource { return &tokenResource{p.cluster} }}
	for _, kind := range loadKinds() {
		resources = append(resources, func() resource.Resource { return &kindResource{kind, p.cluster} })
	}
	return resources
}

func (p *revolveProvider) EphemeralResources(context.Context) []func() ephemeral.EphemeralResource {
	return []func() ephemeral.EphemeralResource{
		func() ephemeral.EphemeralResource { return &ephemeralSecret{p.cluster} },
		func() ephemeral.EphemeralResource { return &ephemeralLease{p.cluster} },
		func() ephemeral.EphemeralResource { return &ephemeralToken{p.cluster} },
	}
}

func (p *revolveProvider) DataSources(context.Context) []func() datasource.DataSource {
	return nil
}
