/** Errors of the HTTP API and its listeners. */
export const HTTP_API = {
  cannotListen: (address: string): string => `Can't listen at ${address}`,
  changeCancelled: /was cancelled/,
  invalidTimeout: "whole number",
  limitTooHigh: /^limit: .* to 10000/,
  logDataMissing: /^data: send data or data_base64/,
  mutuallyExclusive: /exclude each other/,
  notJson: /not JSON/,
  notJsonObject: /not a JSON object/,
  socketGroupUnknown: "no such group",
  socketInUse: "The agent of node 3 (node3) listens at the socket",
  socketInaccessible: "may not enter",
  socketPathTaken: "which exists and is not a socket",
  valueGivenTwice: /^value and value_base64 exclude/,
  valueMissing: /^value: send value or value_base64/,
  valueNotBase64: /^value_base64: this is not base64|^value: this is not base64/,
};
