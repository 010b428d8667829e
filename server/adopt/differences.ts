/**
 * Compares the source server with the node that will replace it, for the dry run of `pgraft adopt`. A difference that
 * can change query results or who may log in is a risk, and blocks the adoption until the operator accepts it.
 *
 * @module
 */
import type { Comparison, Difference } from "./comparison.ts";
import { listRuleDifferences } from "./hba_differences.ts";
import { listParameterDifferences } from "./parameter_differences.ts";

/** Debian generates this self-signed certificate at installation. */
const SNAKEOIL = "/ssl-cert-snakeoil.pem";

function listContentDifferences({ source, server: { unlogged, slots } }: Comparison): Difference[] {
  const differences: Difference[] = [];
  if (unlogged.length > 0) {
    differences.push({
      name: "unlogged_tables",
      before: unlogged.join(", "),
      after: "empty",
      risk: "unlogged tables and sequences are reset now and at each failover; ALTER TABLE … SET LOGGED keeps one",
    });
  }

  const logical = slots.filter(({ isLogical }) => isLogical).map(({ name }) => name);
  if (source === "remote" && logical.length > 0) {
    differences.push({
      name: "logical_slots",
      before: logical.join(", "),
      after: "",
      risk: "slots are not copied, so their subscribers must begin anew",
    });
  }
  return differences;
}

function listCertificateDifferences({ server: { running }, config: { postgresql, raft } }: Comparison): Difference[] {
  const before = running["ssl"]?.value === "on" ? running["ssl_cert_file"]?.value ?? "" : "";
  const after = postgresql.tlsCert ?? "";
  if (before === after) return [];
  const isHarmless = before === "" || (before.endsWith(SNAKEOIL) && after !== "");
  return [{
    name: "certificate",
    before,
    after: after === raft.tlsCert ? `pgraft's, which clients verify with ${raft.tlsCa}` : after,
    risk: isHarmless ? null : "clients that rely on it may fail; --postgresql-tls-cert, -key and -ca keep it",
  }];
}

/** Lists everything that the adoption changes: parameters, the certificate, pg_hba rules and data. */
export function listDifferences(comparison: Comparison): Difference[] {
  return [
    ...listParameterDifferences(comparison),
    ...listCertificateDifferences(comparison),
    ...listRuleDifferences(comparison),
    ...listContentDifferences(comparison),
  ];
}
