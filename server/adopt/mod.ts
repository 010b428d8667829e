/**
 * Takes a running Patroni cluster over. One process directs. Each step on a member is a process of its own, which
 * starts as root for systemd and /etc/pgraft, and becomes Patroni's user before it touches anything of that user.
 *
 * @module
 */
export { answerStep } from "./remote.ts";
export * from "./takeover.ts";
