/** Errors of the HTTP API and its listeners. */
export const HTTP_API = {
  cannotListen: (address: string): string => `Could not listen on ${address}`,
  changeCancelled: /was canceled/,
  invalidTimeout: "an integer",
  limitTooHigh: /^limit: .* to 10000/,
  logDataMissing: /^data: either data or data_base64/,
  mutuallyExclusive: /are mutually exclusive/,
  notJson: /not valid JSON/,
  notJsonObject: /not a JSON object/,
  socketGroupUnknown: "group does not exist",
  socketInUse: "pgraft on node 3 (node3) is already listening on socket",
  socketInaccessible: "cannot access directory",
  socketPathTaken: "which exists and is not a socket",
  valueGivenTwice: /^value and value_base64 are mutually exclusive/,
  valueMissing: /^value: either value or value_base64/,
  valueNotBase64: /^value_base64: invalid base64|^value: invalid base64/,
};
