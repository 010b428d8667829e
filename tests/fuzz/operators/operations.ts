import { type Random, randomBelow } from "../../../base/mod.ts";
import type { ValuesByName } from "./expected.ts";

/** An operator's API request. */
export interface OperatorCall {
  readonly method: "POST" | "PUT" | "DELETE";
  readonly path: string;
  readonly body?: unknown;
  /** The values that the request sets. */
  readonly sets?: ValuesByName;
  /** Whether the request is invalid and must be refused. */
  readonly isWrong?: boolean;
}

/** Picks a random element. */
export function pickOption<T>(random: Random, some: readonly [T, ...T[]]): T {
  return some[randomBelow(random, some.length)] ?? some[0];
}

type Operation = (random: Random) => OperatorCall;

const nodeOf = (random: Random): number => 1 + randomBelow(random, 3);

function parameter(name: string, ...values: [string, ...string[]]): Operation {
  return (random) => {
    const value = pickOption(random, values);
    const body = { parameters: { [name]: value } };
    const sets = { [`parameter ${name}`]: value };
    return { method: "POST", path: "/v1/config", body, sets };
  };
}

function tag(name: string, ...values: [unknown, ...unknown[]]): Operation {
  return (random) => {
    const id = nodeOf(random);
    const value = pickOption(random, values);
    return {
      method: "PUT",
      path: `/v1/nodes/${id}/tags`,
      body: { [name]: value },
      sets: { [`tag ${id} ${name}`]: String(value) },
    };
  };
}

function task(kind: string, body: unknown = {}): Operation {
  return (random) => ({ method: "POST", path: `/v1/nodes/${nodeOf(random)}/${kind}`, body });
}

function plain(path: string, body: unknown = {}, sets: ValuesByName = {}): Operation {
  return () => ({ method: "POST", path, body, sets });
}

function wrong(method: OperatorCall["method"], path: string, body?: unknown): Operation {
  return () => ({ method, path, body, isWrong: true });
}

/** Typical operator requests, including mistakes. */
export const OPERATOR_ACTIONS: readonly [Operation, ...Operation[]] = [
  parameter("work_mem", "4MB", "8MB", "16MB"),
  parameter("log_min_duration_statement", "1s", "5s"),
  parameter("max_connections", "110", "120"),
  parameter("application_name", "one", "two words"),
  (random) => {
    const mode = pickOption(random, ["quorum", "strict"]);
    const path = "/v1/synchronous-mode";
    return { method: "PUT", path, body: { mode }, sets: { mode } };
  },
  (random) => {
    const rule = `host shop app 10.${nodeOf(random)}.0.0/16 scram-sha-256`;
    return plain("/v1/config", { hba: { office: rule } }, { "hba office": rule })(random);
  },
  plain("/v1/pause", {}, { paused: "true" }),
  plain("/v1/resume", {}, { paused: "false" }),
  plain("/v1/resume", {}, { paused: "false" }),
  tag("nofailover", true, false, false),
  tag("nosync", true, false, false),
  tag("noloadbalance", true, false),
  tag("failover_priority", 1, 2, 3),
  (random) => {
    const id = nodeOf(random);
    const maintenance = pickOption(random, [true, false, false]);
    const path = `/v1/nodes/${id}/maintenance`;
    const sets = { [`maintenance ${id}`]: String(maintenance) };
    return { method: "PUT", path, body: { maintenance }, sets };
  },
  plain("/v1/switchover"),
  plain("/v1/switchover"),
  (random) => plain("/v1/switchover", { target: nodeOf(random) })(random),
  plain("/v1/failover"),
  task("restart"),
  task("restart", { in_place: true }),
  task("reload"),
  task("reinit"),
  task("password"),
  task("key"),
  (random) => {
    const value = pickOption(random, ["1", "2", "3"]);
    const sets = { "key a": value };
    return { method: "PUT", path: "/v1/kv/a", body: { value }, sets };
  },
  () => ({ method: "DELETE", path: "/v1/kv/a", sets: { "key a": "" } }),
  plain("/v1/transfer"),
  plain("/v1/election"),
  plain("/v1/snapshot"),
  plain("/v1/router/drain"),
  plain("/v1/router/resume"),
  () => ({ method: "PUT", path: "/v1/log-level", body: { level: "debug" } }),
  wrong("POST", "/v1/config", { parameters: { work_mem: "lots" } }),
  wrong("POST", "/v1/config", { parameters: { max_conections: "5" } }),
  wrong("POST", "/v1/config", { parameters: { synchronous_standby_names: "" } }),
  wrong("POST", "/v1/config", { hba: { office: "host all all 10.0.0.0/33 trust" } }),
  wrong("POST", "/v1/config/rollback", { version: 9999 }),
  wrong("PUT", "/v1/synchronous-mode", { mode: "fast" }),
  wrong("POST", "/v1/switchover", { target: 99 }),
  wrong("PUT", "/v1/nodes/1/tags", { nofailover: "perhaps" }),
  wrong("POST", "/v1/nodes/99/reinit", {}),
  wrong("DELETE", "/v1/nodes/99"),
  wrong("POST", "/v1/tokens", { name: "a b", permission: "everything" }),
];
