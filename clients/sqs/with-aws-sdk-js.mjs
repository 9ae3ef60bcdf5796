// Cases for the AWS SDK for JavaScript.
import assert from "node:assert/strict";
import { QueueDoesNotExist } from "@aws-sdk/client-sqs";
import { bodies, counts, create, receive, redrivePolicy, run, sqs } from "./cases.mjs";

const setVisibility = (QueueUrl, { ReceiptHandle }, VisibilityTimeout) =>
  sqs.changeMessageVisibility({ QueueUrl, ReceiptHandle, VisibilityTimeout });

await run({
  async a_message_is_sent_received_extended_and_deleted() {
    const QueueUrl = await create("js-plain");
    await sqs.sendMessage({ QueueUrl, MessageBody: "hello 🌍" });
    await setVisibility(QueueUrl, (await receive(QueueUrl))[0], 1);
    const [{ Body, Attributes, ReceiptHandle }] = await receive(QueueUrl);
    assert.deepEqual([Body, Attributes.ApproximateReceiveCount], ["hello 🌍", "2"]);
    await sqs.deleteMessage({ QueueUrl, ReceiptHandle });
    assert.deepEqual(await counts(QueueUrl), [0, 0]);
  },

  async a_missing_queue_is_a_typed_error() {
    await assert.rejects(sqs.getQueueUrl({ QueueName: "js-missing" }), QueueDoesNotExist);
  },

  async a_message_moves_to_the_dead_letter_queue() {
    const dead = await create("js-dead");
    const QueueUrl = await create("js-redrive", { RedrivePolicy: await redrivePolicy(dead, "1") });
    await sqs.sendMessage({ QueueUrl, MessageBody: "poison" });
    await setVisibility(QueueUrl, (await receive(QueueUrl))[0], 0);
    assert.deepEqual([await receive(QueueUrl, 0), bodies(await receive(dead))], [[], ["poison"]]);
  },

  async a_batch_keeps_its_order_in_a_fifo_queue() {
    const QueueUrl = await create("js-order.fifo", { ContentBasedDeduplication: "true" });
    const Entries = ["1", "2", "1", "3"].map((MessageBody, id) => ({ Id: `${id}`, MessageBody, MessageGroupId: "g" }));
    assert.equal((await sqs.sendMessageBatch({ QueueUrl, Entries })).Successful.length, 4);
    for (const expected of ["1", "2", "3"]) {
      const messages = await receive(QueueUrl);
      assert.deepEqual(bodies(messages), [expected]);
      await sqs.deleteMessageBatch({ QueueUrl, Entries: [{ Id: "a", ReceiptHandle: messages[0].ReceiptHandle }] });
    }
    assert.deepEqual(await counts(QueueUrl), [0, 0]);
  },
});
