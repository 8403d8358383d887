import java.nio.file.Files;
import java.nio.file.Path;
import org.openapitools.client.ApiClient;
import org.openapitools.client.JSON;

/** Decodes each file `MODEL.json` with the generated model of that name, and prints it again. */
public class Decoding {
    public static void main(String[] files) throws Exception {
        new ApiClient(); // registers the models' type adapters
        for (String file : files) {
            var model = Class.forName("org.openapitools.client.model." + file.replace(".json", ""));
            Object value = JSON.deserialize(Files.readString(Path.of(file)), model);
            System.out.println(JSON.serialize(value));
        }
    }
}
