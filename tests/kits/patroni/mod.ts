/**
 * Runs a real Patroni cluster with etcd on loopback. It needs Debian's `patroni`, `python3-etcd` and `etcd-server`.
 *
 * @module
 */
export { type PatroniCluster, type PatroniNode, type PatroniOptions, startPatroni } from "./cluster.ts";
export { type EtcdCluster, startEtcd } from "./etcd.ts";
