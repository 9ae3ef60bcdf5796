// Cases for sqs-consumer.
import assert from "node:assert/strict";
import { Consumer } from "sqs-consumer";
import { SQS } from "@aws-sdk/client-sqs";
import { bodies, counts, create, receive, redrivePolicy, run, sqs } from "./cases.mjs";

/** Runs a consumer until it has deleted `count` messages. Returns their bodies. */
async function consume(queueUrl, count, options) {
  const consumer = Consumer.create({ queueUrl, handleMessage: async (message) => message, ...options });
  const processed = [];
  try {
    await new Promise((resolve, reject) => {
      consumer.on("error", reject);
      consumer.on("message_processed", (message) => processed.push(message.Body) === count && resolve());
      consumer.start();
    });
  } finally {
    consumer.stop({ abort: true });
  }
  return processed;
}

await run({
  async messages_are_processed_and_deleted_in_batches() {
    const QueueUrl = await create("consumer-plain");
    await sqs.sendMessageBatch({ QueueUrl, Entries: ["a", "b", "c"].map((Id) => ({ Id, MessageBody: Id })) });
    const options = { batchSize: 10, handleMessage: undefined, handleMessageBatch: async (messages) => messages };
    assert.deepEqual([await consume(QueueUrl, 3, options), await counts(QueueUrl)], [["a", "b", "c"], [0, 0]]);
  },

  async a_heartbeat_extends_the_visibility() {
    const QueueUrl = await create("consumer-slow");
    await sqs.sendMessage({ QueueUrl, MessageBody: "slow" });
    const client = new SQS();
    const { promise: extended, resolve } = Promise.withResolvers();
    const observe = (next, { commandName }) => async (request) => {
      const response = await next(request);
      if (commandName === "ChangeMessageVisibilityCommand") resolve();
      return response;
    };
    client.middlewareStack.add(observe, { step: "initialize" });
    const handleMessage = (message) => extended.then(() => message);
    const options = { sqs: client, handleMessage, visibilityTimeout: 600, heartbeatInterval: 1 };
    assert.deepEqual([await consume(QueueUrl, 1, options), await counts(QueueUrl)], [["slow"], [0, 0]]);
  },

  async a_failing_message_leaves_its_fifo_group_for_the_dead_letter_queue() {
    const dead = await create("consumer-dead.fifo");
    const attributes = { RedrivePolicy: await redrivePolicy(dead, 2), ContentBasedDeduplication: "true" };
    const QueueUrl = await create("consumer-order.fifo", attributes);
    for (const MessageBody of ["1", "bad", "2"]) await sqs.sendMessage({ QueueUrl, MessageBody, MessageGroupId: "g" });
    const handleMessage = async (message) => (message.Body === "bad" ? Promise.reject(new Error("bad")) : message);
    const options = { handleMessage, terminateVisibilityTimeout: true, suppressFifoWarning: true };
    assert.deepEqual([await consume(QueueUrl, 2, options), bodies(await receive(dead))], [["1", "2"], ["bad"]]);
  },
});
