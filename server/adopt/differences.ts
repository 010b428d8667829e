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

/** Lists the data that physical replication does not preserve. */
function listContentDifferences({ source, server }: Comparison): Difference[] {
  const { unlogged, slots } = server;
  const differences: Difference[] = [];
  if (unlogged.length > 0) {
    differences.push({
      name: "unlogged_tables",
      before: unlogged.join(", "),
      after: "empty",
      risk: "unlogged tables and sequences are reset by the adoption and by every failover; " +
        "use ALTER TABLE … SET LOGGED to keep their data",
    });
  }

  const logical = slots.filter(({ isLogical }) => isLogical).map(({ name }) => name);
  if (source === "remote" && logical.length > 0) {
    differences.push({
      name: "logical_slots",
      before: logical.join(", "),
      after: "",
      risk: "logical replication slots are not copied, so their subscribers must be resynchronized",
    });
  }
  return differences;
}

/** Compares the paths of the server certificates. An empty path means that TLS is off. */
function listCertificateDifferences({ server, config }: Comparison): Difference[] {
  const { running } = server;
  const { postgresql, raft } = config;
  const before = running["ssl"]?.value === "on" ? running["ssl_cert_file"]?.value ?? "" : "";
  const after = postgresql.tlsCert ?? "";
  if (before === after) return [];

  // No client can rely on a certificate that did not exist. Debian's placeholder only provides encryption, which
  // any other certificate does too.
  const enablesTls = before === "";
  const replacesPlaceholder = before.endsWith(SNAKEOIL) && after !== "";
  const isHarmless = enablesTls || replacesPlaceholder;
  return [{
    name: "certificate",
    before,
    after: after === raft.tlsCert ? `issued by pgraft, with the CA certificate ${raft.tlsCa}` : after,
    risk: isHarmless ? null : "clients that verify the current certificate may fail to connect; " +
      "to keep it, specify --postgresql-tls-cert, -key and -ca",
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
