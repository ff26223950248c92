// Java's producer for drives_test.go: sends each line of its input without a key, and prints the acknowledged numbers.

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

public class Producer {
    public static void main(String[] arguments) throws IOException {
        var serializer = new StringSerializer();
        var producer = new KafkaProducer<>(Map.of("bootstrap.servers", arguments[0]), serializer, serializer);
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String number = line.strip();
            producer.send(new ProducerRecord<>(arguments[1], line), (stored, error) -> {
                if (error == null) {
                    System.out.println(number);
                }
            });
        }
    }
}
