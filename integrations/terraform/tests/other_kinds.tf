# The kinds that the guide does not declare, with values that Revolve normalizes.

variable "url" {
  type = string
}

resource "revolve_store" "vault" {
  name               = "vault"
  kind               = "vault-kv"
  params             = { url = var.url, mount = "secret" }
  access_wo          = { token = var.admin_password }
  secrets_wo_version = 1
}

resource "revolve_notification" "chat" {
  name               = "chat"
  owner              = "team-platform"
  kind               = "slack"
  events             = ["secret-leaked", "grant-waiting"]
  repeat_every       = "1440m"
  access_wo          = { url = "${var.url}/${var.admin_password}" }
  secrets_wo_version = 1
}

resource "revolve_lease_template" "report" {
  name       = "report"
  target     = revolve_target.main.name
  max_ttl    = "600s"
  identities = [revolve_identity.orders.name]
  may = {
    read    = ["public.orders"]
    columns = { "public.orders" = ["total", "id"] }
    rows    = { "public.orders" = { id = 7 } }
  }
}

resource "revolve_consumer" "audit" {
  name         = "audit"
  labels       = { team = "security", unset = null }
  owner        = "team-security"
  required     = false
  subscription = { all = true }
  silence      = { escalate_after = "90m" }
}

resource "revolve_policy" "closed" {
  name   = "closed"
  policy = <<-CEDAR
    forbid (principal, action == Action::"reveal", resource);
  CEDAR
}

resource "revolve_sign_in" "company" {
  name               = "company"
  issuer             = var.url
  client_id          = "revolve"
  roles              = { platform = "operator" }
  ttl                = "120m"
  client_secret_wo   = var.admin_password
  secrets_wo_version = 1
}

resource "revolve_freeze" "sale" {
  name      = "sale"
  owner     = "team-payments"
  reason    = "the autumn sale"
  time_zone = "Europe/Prague"
  dates     = [{ from = "2098-11-26" }, { from = "2098-10-01 18:00", to = "2098-10-02" }]
}
