/**
 * Values that PostgreSQL or pgraft would accept, although they lock every client out or do nothing.
 *
 * @module
 */
import { didYouMean, findNearestWord } from "../../base/mod.ts";
import type { NamedHbaRule } from "../../pg/cluster/mod.ts";
import { fixedSettings } from "../../pg/instance/mod.ts";
import { parseHba } from "../../pg/protocol/mod.ts";

/** A shorter limit is nearly always a number of seconds without its unit, and ends what a driver sends first. */
const MIN_TIMEOUT_MS = 100;
const TIMEOUT = /^(?:(?:statement|transaction|idle_session|idle_in_transaction_session)_|router\.idle_)timeout$/;
const HBA_METHODS = "trust reject scram-sha-256 md5 password gss ident peer ldap radius cert pam oauth".split(" ");

/** Says why a new value of a parameter or setting is refused; null if it is not. */
export function findValueTrap(name: string, value: string, hasTls: boolean): string | null {
  const [, number = "0", unit] = /^\s*([\d.]+)\s*(ms|us)?\s*$/.exec(value) ?? [];
  const ms = Number(number) / (unit === "us" ? 1000 : 1);
  if (TIMEOUT.test(name) && ms > 0 && ms < MIN_TIMEOUT_MS) {
    return `${name} = ${value} is less than ${MIN_TIMEOUT_MS} ms, and would cut every client off: give a unit, as in ${number}s`;
  }
  if (/^(?:pre|post)_auth_delay$/.test(name) && value !== "0") {
    return `${name} is for debuggers, and holds up every login`;
  }
  if (hasTls && /^ssl(?:_(?:cert|key|ca|crl)_file|_passphrase_command)?$/.test(name)) {
    return `${name} follows from tls_cert, tls_key and tls_ca in [postgresql] of each node's file`;
  }
  const fixed = fixedSettings({ parameters: new Map([[name, value]]), least: new Map(), major: 0 }).get(name) ?? value;
  return fixed === value ? null : `${name} would stay ${fixed}, which pgraft needs at least`;
}

/** Whether the rules let any client in over TCP. */
export function admitsSomebody(rules: readonly NamedHbaRule[], hasTls: boolean): boolean {
  const parsed = parseHba(rules.map(({ rule }) => rule).join("\n"));
  const isAll = (names: readonly { text: string; isQuoted: boolean }[]): boolean =>
    names.some(({ text, isQuoted }) => text === "all" && !isQuoted);
  return [...hasTls ? ["hostnossl"] : [], "hostssl"].some((unfit) =>
    [4, 16].some((addressBytes) => {
      for (const { type, databases, users, address, method } of parsed) {
        const isNetwork = address.kind === "network";
        if (type === unfit || isNetwork && address.mask.length !== addressBytes) continue;
        if (method !== "reject" && databases.some(({ text }) => text !== "replication")) return true;
        const isEverywhere = address.kind === "all" || isNetwork && address.mask.every((byte) => byte === 0);
        if (method === "reject" && isEverywhere && isAll(databases) && isAll(users)) return false;
      }
      return false;
    })
  );
}

/** Adds the nearest method to PostgreSQL's refusal of a rule. */
export function withNearestMethod(why: string): string {
  const [, method] = /invalid authentication method "([^"]+)"/.exec(why) ?? [];
  return why + didYouMean(method ? findNearestWord(method, HBA_METHODS) : null);
}
