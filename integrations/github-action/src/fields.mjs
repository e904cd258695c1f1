// The fields of a lease and the templates of the `env` input, which follow those of `revolve exec --env`.

import { isIPv6 } from "node:net";
import { nonEmptyLines } from "./runner.mjs";

const FIELD_NAMES = ["id", "expires", "username", "password", "engine", "host", "port", "dbname", "url", "jdbc_url"];
const PLACEHOLDER = /\{\{(.*?)\}\}/g;
/** @type {Map<string, (text: string) => string>} */
const FILTERS = new Map([
  ["", String],
  ["url", percentEncode],
  ["json", (text) => JSON.stringify(text)],
]);
const URL_SCHEMES = new Map(
  Object.entries({
    postgres: "postgresql",
    postgresql: "postgresql",
    mysql: "mysql",
    mariadb: "mysql",
    redis: "redis",
    valkey: "redis",
    rabbitmq: "amqp",
    amqp: "amqp",
    mongodb: "mongodb",
  }),
);

/**
 * Returns only known fields, so that the server cannot choose the name of an output.
 * @param {import("./http.mjs").JsonObject} lease
 * @returns {Map<string, string>}
 */
export function leaseFields(lease) {
  const login = { ...Object(lease.connection), ...lease };
  const fields = { ...login, ...connectionUrls(login) };
  return new Map(FIELD_NAMES.filter((name) => name in fields).map((name) => [name, String(fields[name])]));
}

/**
 * Returns every form in which a secret can be exported. Runners mask line by line, so each line counts too.
 * @param {string} secret
 */
export function secretEncodings(secret) {
  const parts = [secret, ...nonEmptyLines(secret)];
  return new Set(parts.flatMap((part) => [part, percentEncode(part), JSON.stringify(part).slice(1, -1)]));
}

/** @param {string} input */
export function parseVariables(input) {
  const allFields = new Map(FIELD_NAMES.map((name) => [name, ""]));
  return nonEmptyLines(input).map((line, index) => {
    const [, name, value] = /^([A-Za-z_]\w*)=(.+)$/.exec(line) ?? [];
    if (!name || !value || value.replace(PLACEHOLDER, "").includes("{{")) {
      throw new Error(`line ${index + 1} of \`env\` must look like PGUSER=username or AUTH={{username}}:{{password}}`);
    }
    const template = value.includes("{{") ? value : `{{${value}}}`;
    // Reports a mistake before a lease is issued.
    renderTemplate(template, allFields);
    return { name, template };
  });
}

/**
 * @param {string} template
 * @param {Map<string, string>} fields
 */
export function renderTemplate(template, fields) {
  return template.replace(PLACEHOLDER, (_, /** @type {string} */ placeholder) => {
    const [name = "", ...filterNames] = placeholder.split("|").map((part) => part.trim());
    const value = fields.get(name);
    if (value === undefined)
      throw new Error(`the lease has no field \`${name}\`; use ${[...fields.keys()].join(", ")}`);
    const filter = FILTERS.get(filterNames.join("|"));
    if (!filter) throw new Error(`unknown filter in \`${placeholder}\`; use url or json`);
    return filter(value);
  });
}

/** @param {Record<string, string>} login */
function connectionUrls({ engine = "", host, port, dbname = "", username = "", password = "" }) {
  let scheme = URL_SCHEMES.get(engine);
  if (!scheme || !host) return {};
  if (scheme === "amqp" && port === "5671") scheme = "amqps";
  const address = host.replace(/^\[|\]$/g, "");
  const urlHost = isIPv6(address) ? `[${address.replace("%", "%25")}]` : percentEncode(host);
  const server = port ? `${urlHost}:${port}` : urlHost;
  const [user, secret, database] = [username, password, dbname].map(percentEncode);
  const url = `${scheme}://${user}:${secret}@${server}${database && `/${database}`}`;
  if (scheme !== "postgresql" && scheme !== "mysql") return { url };
  return { url, jdbc_url: `jdbc:${scheme}://${server}/${database}?user=${user}&password=${secret}` };
}

/** @param {string} text */
function percentEncode(text) {
  return encodeURIComponent(text).replace(/[!'()*]/g, (mark) => `%${mark.charCodeAt(0).toString(16).toUpperCase()}`);
}
