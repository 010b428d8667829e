/**
 * Creates or adopts the cluster's first database, on the node that the leader has appointed (R34).
 *
 * The leader may appoint another node meanwhile. Only the first accepted announcement counts, and a node that loses
 * this race moves its database aside.
 *
 * The data directory gets its incarnation only when the database is complete. A directory without one is never
 * announced.
 *
 * @module
 */
import type { Context } from "../core/context.ts";
import { assignIncarnation } from "./incarnation.ts";

/** The epoch that starts if the announcement is accepted. */
const FIRST_EPOCH = 1;

/** The bootstrap node's operations on its data directory. Each can be repeated after a crash. */
export class DatabaseBootstrap {
  constructor(private readonly ctx: Context) {}

  /** Creates a new database with initdb. */
  async initialize(bootstrapAttempt: number, signal: AbortSignal): Promise<void> {
    const { pg, log, store, options } = this.ctx;
    if (options.adopt) {
      throw new Error("This node has no database to adopt. Set adopt in [cluster] to the same value on all nodes");
    }

    log("info", "initdb_started", "Creating the database with initdb");
    const firstContent = await options.firstContent();
    // After a crash, this marks the directory as this node's unfinished work.
    await store.update({ incarnation: null, bootstrapAttempt });
    await pg.bootstrap.initialize({ firstContent, signal });
    await assignIncarnation(this.ctx, { epoch: FIRST_EPOCH, bootstrapAttempt });
  }

  /** Adopts the existing database in place. */
  async adopt(attempt: number): Promise<void> {
    const { pg, log, store } = this.ctx;
    const data = await pg.data.inspect();
    if (data.kind !== "present") throw new Error("The data directory has no usable database for pgraft to manage");

    log("info", "adoption_started", "Adopting the existing database", { system_id: data.systemId, attempt });
    const resumes = store.saved.adopted === data.systemId;
    // Record the adoption first, so that it resumes after a crash.
    await store.update({ incarnation: null, adopted: data.systemId });
    await pg.bootstrap.adopt({ resumes });
    await assignIncarnation(this.ctx, { epoch: FIRST_EPOCH });
  }

  /**
   * Proposes the new database as the cluster's. A refusal is not an error: the leader may have appointed another node,
   * and the agent learns that from the replicated state.
   */
  async announce(attempt: number): Promise<void> {
    const { pg, ports, log, store } = this.ctx;
    const { incarnation } = this.ctx.saved;
    const { id, parameters, cluster, hba } = this.ctx.options;
    const data = await pg.data.inspect();
    if (data.kind !== "present" || incarnation === null) {
      throw new Error("The new database is missing from the data directory");
    }

    const { systemId } = data;
    const isAdopted = store.saved.adopted === systemId;
    // An adopted database keeps its settings. A new one is tuned, but configured parameters take precedence.
    const tuned = isAdopted ? undefined : await this.ctx.options.tune?.();
    const configured = Object.fromEntries([...parameters].map(([name, value]) => [name.toLowerCase(), value]));
    const result = await ports.propose({
      type: "found",
      bootstrapNode: id,
      attempt,
      systemId,
      incarnation,
      ...tuned,
      parameters: { ...tuned?.parameters, ...configured },
      cluster,
      hba,
      timeline: await pg.wal.newestTimeline() + 1,
      isAdopted,
      atMs: ports.wallMs(),
    });
    if (result.kind === "done") log("info", "database_created", "Created the database", { system_id: systemId });
  }
}
