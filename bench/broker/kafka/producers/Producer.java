// Java's producer for drives_test.go: sends each line of its input without a key, and prints the acknowledged numbers.

import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

void main(String[] arguments) {
    var serializer = new StringSerializer();
    var producer = new KafkaProducer<>(Map.of("bootstrap.servers", arguments[0]), serializer, serializer);
    for (String line = IO.readln(); line != null; line = IO.readln()) {
        String number = line.strip();
        producer.send(new ProducerRecord<>(arguments[1], line), (stored, error) -> {
            if (error == null) {
                IO.println(number);
            }
        });
    }
}
