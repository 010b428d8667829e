import { startEtcd } from "../compare/etcd.ts";
import type { LoadSystem } from "./load.ts";

/** A pgraft or etcd cluster under measurement. */
export interface BenchCluster extends AsyncDisposable {
  /** The name in the results. */
  readonly name: LoadSystem;
  /** The processes whose CPU time and memory count. */
  readonly pids: readonly number[];
  /** The bearer token, or null if none is needed. */
  readonly token: string | null;
  /** Returns the API address of the leader or of the first follower. */
  api(role: "leader" | "follower"): Promise<string>;
}

/** Starts etcd for a measurement. The caller removes the directory. */
export async function startBenchEtcd(directory: string): Promise<BenchCluster> {
  return { ...await startEtcd(directory), name: "etcd", token: null };
}
