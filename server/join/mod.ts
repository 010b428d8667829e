/**
 * What lets a new node in: join tokens, the cluster's certificate authority, and the checks of its name and clock.
 *
 * @module
 */
export {
  authorityKeyOf,
  type CertifiedNode,
  type ClusterAuthority,
  generateAuthority,
  generateTlsKey,
  issueNodeCertificate,
  limitObjection,
  secretWithAuthority,
} from "./authority.ts";
export * from "./client.ts";
export {
  type Admission,
  ADMISSION_REQUEST,
  type AdmissionRequest,
} from "../schemas/mod.ts";
export * from "./newcomer.ts";
export * from "./own_certificate.ts";
export * from "./token.ts";
