// kafkajs's producer for drives_test.go: sends each line of its input without a key, and prints the acknowledged numbers.
const { Kafka } = require("kafkajs");
const readline = require("node:readline");

async function main(address, topic) {
  const producer = new Kafka({ brokers: [address], logLevel: 0 }).producer();
  await producer.connect();
  for await (const value of readline.createInterface({ input: process.stdin })) {
    producer.send({ topic, messages: [{ value }] }).then(() => console.log(value.trim()), () => {});
  }
}

main(...process.argv.slice(2));
