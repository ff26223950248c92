"""Python's producers for drives_test.go: send each input line without a key, and print the acknowledged numbers."""

import sys
from functools import partial


def report(value: bytes, _stored: object) -> None:
    print(int(value), flush=True)


def with_kafka_python(address: str, topic: str) -> None:
    from kafka import KafkaProducer

    producer = KafkaProducer(bootstrap_servers=address)
    for value in sys.stdin.buffer:
        producer.send(topic, value).add_callback(partial(report, value))


def with_librdkafka(address: str, topic: str) -> None:
    from confluent_kafka import KafkaError, Message, Producer

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is None:
            report(message.value() or b"", message)

    producer = Producer({"bootstrap.servers": address})
    for value in sys.stdin.buffer:
        producer.produce(topic, value, on_delivery=delivered)
        producer.poll(0)


if __name__ == "__main__":
    {"kafka-python": with_kafka_python, "librdkafka": with_librdkafka}[sys.argv[1]](*sys.argv[2:])
