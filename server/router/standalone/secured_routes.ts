/**
 * Passes the nodes' routes on to a standalone router's threads, together with the pg_hba rules and the CA of
 * PostgreSQL's certificates. Until it has both, the threads get no server and no lease, so clients wait.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { logger } from "../../platform/observe/logger.ts";
import { parseCertificates } from "../../platform/tls/files.ts";
import type { LoopQuestion } from "../data_path/questions.ts";
import { EMPTY_ROUTING_TABLE, type RouterOutage, type Routes, type RoutingTable } from "../data_path/route_table.ts";
import type { RouteSource } from "../router.ts";
import type { SentRoutes } from "../router_update.ts";
import type { RemoteRoutes } from "./remote_routes.ts";

const CA_HINT = "Check tls_ca in [postgresql] on the database nodes.";
const NO_TARGETS = { primary: null, standbys: [], fallback: null, lastResort: null } as const;

const LOG = logger("router");

type ClusterCa =
  /** No node has sent routes yet. */
  | { readonly kind: "unknown" }
  /** No node has sent a usable one yet. */
  | { readonly kind: "unusable"; readonly reason: string }
  /** `authority` is in the file; null if the servers do not use TLS. */
  | { readonly kind: "known"; readonly authority: string | null };

/** The source of a standalone router's routes. */
export class SecuredRoutes implements RouteSource {
  #ca: ClusterCa = { kind: "unknown" };
  #loggedReason: string | null = null;

  /** OpenSSL reads the CA from `caFile`, which this class keeps up to date. */
  constructor(
    private readonly remote: Pick<RemoteRoutes, "latest" | "outage" | "confirm" | "answer">,
    private readonly caFile: string,
  ) {}

  /** The CA in use, as PEM; null without one. */
  get authority(): string | null {
    return this.#ca.kind === "known" ? this.#ca.authority : null;
  }

  routes(): Routes {
    const { latest, outage } = this.remote;
    if (latest === null) return { table: this.#tableWithoutRoutes(outage), hba: new Map() };

    this.#followCa(latest);
    const ca = this.#ca;
    const hba = new Map(latest.hba);
    if (ca.kind === "unusable") {
      const withoutLease = {
        cause: `this router has no usable CA for PostgreSQL's certificates: ${ca.reason}`,
        hint: CA_HINT,
      };
      // The rest of the table stays, so that a planned stop need not wait for this router.
      return { table: { ...latest.table, ...NO_TARGETS, withoutLease, isTlsUnknown: true }, hba };
    }
    const security = { access: latest.access, authority: this.authority };
    return { table: { ...latest.table, withoutLease: outage }, hba, security };
  }

  async confirm(): Promise<void> {
    await this.remote.confirm();
    if (this.remote.latest) this.#followCa(this.remote.latest);
    if (this.#ca.kind !== "known") throw new Error("The router has no usable CA for PostgreSQL's certificates");
  }

  answer(question: LoopQuestion): Promise<string | null> {
    return this.remote.answer(question);
  }

  #tableWithoutRoutes(outage: RouterOutage): RoutingTable {
    const table = { ...EMPTY_ROUTING_TABLE, why: outage.cause, withoutLease: outage };
    return this.#ca.kind === "known" ? table : { ...table, isTlsUnknown: true };
  }

  /** Takes the followed node's CA. A router that has one never falls back to an unusable one, or to plaintext. */
  #followCa({ authority, isAuthorityDoubtful }: SentRoutes): void {
    if (authority === null) {
      if (this.#ca.kind !== "known") this.#ca = { kind: "known", authority };
      return;
    }
    try {
      if (authority !== this.authority) this.#writeCa(authority);
      this.#ca = { kind: "known", authority };
      // It is used all the same, because OpenSSL may accept it.
      this.#logOnce(isAuthorityDoubtful ? "the node cannot verify its own certificate with its CA" : null);
    } catch (error) {
      const reason = messageOf(error);
      if (this.authority === null) this.#ca = { kind: "unusable", reason };
      this.#logOnce(reason);
    }
  }

  /** Synchronous, because the threads must find the file when they get the routes. A CA rarely changes. */
  #writeCa(authority: string): void {
    if (parseCertificates(authority).length === 0) throw new Error("the node could not read its CA file");
    const temporary = `${this.caFile}.new`;
    Deno.writeTextFileSync(temporary, authority);
    Deno.renameSync(temporary, this.caFile);
  }

  #logOnce(reason: string | null): void {
    if (reason === this.#loggedReason) return;
    this.#loggedReason = reason;
    if (reason === null) return;
    LOG.warning("router_ca_unusable", "A node has sent no usable CA for PostgreSQL's certificates", {
      reason,
      hint: CA_HINT,
    });
  }
}
