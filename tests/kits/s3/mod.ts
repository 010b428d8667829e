/**
 * A real S3 server, MinIO, behind a proxy that makes faults.
 *
 * @module
 */
export type { S3Fault } from "./proxy.ts";
export { type S3Server, startS3Server } from "./server.ts";
export * from "./flags.ts";
