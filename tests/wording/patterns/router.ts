/** Errors, log lines and session summaries of the router. */
export const ROUTER = {
  noNodeResponds: /gets no routes from any node.*Connection refused/,
  noPrimary: "no primary is accepting connections",
  noQuorumBehindNodes: /nodes that this router reaches have no quorum/,
  prepareFailed: "could not be restored",
  stopping: /this router is stopping/,
  tokenRefused: /token has expired, was revoked or is unknown/,
  unknownCa: /certificate is from an unknown CA/,
};
