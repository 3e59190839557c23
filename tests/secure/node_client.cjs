// Writes one key with the npm package etcd3: node node_client.cjs ENDPOINT CREDENTIALS-DIRECTORY KEY

const { readFileSync } = require('node:fs');
const { join } = require('node:path');
const { Etcd3 } = require('etcd3');

const [hosts, directory, key] = process.argv.slice(2);
const read = (name) => readFileSync(join(directory, name));
const credentials = { rootCertificate: read('ca.pem'), certChain: read('client.pem'), privateKey: read('client-key.pem') };
// Node.js refuses an IP address as the TLS server name. Every member's certificate is also valid for localhost.
const grpcOptions = { 'grpc.ssl_target_name_override': 'localhost' };
const client = new Etcd3({ hosts, credentials, grpcOptions });
client.put(key).value('value').exec().finally(() => client.close());
